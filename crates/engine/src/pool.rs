//! A node's JavaScript engines. They start on demand, and each takes one call at a time.
//!
//! Calls are synchronous, like those of an aggregate in Rust. A call that takes longer than a millisecond moves
//! off its Tokio worker, so a module never delays a Raft heartbeat.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::connection::{Connection, SHORT_WAIT, blocking};
use crate::protocol::{
    Cause, Dialect, Limits, Loaded, Printed, RUNTIME, Reply, Request, ScriptFailure,
};

/// Commands are refused while this many of them are waiting for an engine, because each holds a thread. Other calls do
/// not count: their callers bound them.
const MAX_WAITING: usize = 128;
/// An unresponsive engine is replaced after this time, or after [`TIMEOUT_FACTOR`] times the CPU limit for long calls,
/// whichever is longer.
const MIN_REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_FACTOR: u32 = 10;
/// How long a call waits for its preferred engine while that engine runs a view. This is twice
/// `BATCH_TIME`, after which a view call starts no new event.
const AFFINITY_WAIT: Duration = Duration::from_millis(20);

/// Where engines run.
#[derive(Debug, Clone)]
pub enum Host {
    /// Engines run in child processes. Their program must call [`serve_parent`](crate::serve_parent).
    Processes {
        /// The executable.
        program: PathBuf,
        /// The command-line arguments.
        arguments: Vec<OsString>,
    },
    /// Engines run in threads. A thread cannot be killed, so a module that calls slow built-in functions
    /// in a loop can far exceed the CPU limit.
    Threads,
}

/// One version of a module.
#[derive(Debug)]
pub struct Program {
    id: u64,
    name: String,
    source: Arc<str>,
    dialect: Option<Dialect>,
}

impl Program {
    /// New source, which must have `api: 3`. Programs with the same `id` must have the same name, source and runtime.
    #[must_use]
    pub fn new(id: u64, name: &str, source: Arc<str>) -> Self {
        let (api, runtime) = (3, RUNTIME);
        Self {
            id,
            name: name.to_owned(),
            source,
            dialect: Some(Dialect { api, runtime }),
        }
    }

    /// Makes this a stored version, whose manifest has these numbers.
    #[must_use]
    pub fn stored(mut self, api: u8, runtime: u8) -> Self {
        self.dialect = Some(Dialect { api, runtime });
        self
    }

    /// Makes this a version of the first runtime, without its manifest. An engine finds its `api` by trying each one.
    #[must_use]
    pub fn of_first_runtime(mut self) -> Self {
        self.dialect = None;
        self
    }

    /// The module's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// A request to `runtime/main.js`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Call<'a> {
    /// The request's JSON.
    pub input: &'a str,
    /// The engine that has the aggregate's state cached.
    pub engine: Option<usize>,
    /// Whether the call folds many events, and may take longer.
    pub is_long: bool,
    /// Whether a client is waiting. Such calls are refused under overload.
    pub is_command: bool,
}

/// The result of a [`Call`].
#[derive(Debug)]
pub struct Output {
    /// The result's JSON.
    pub text: String,
    /// The engine that ran the call.
    pub engine: usize,
    /// The call's console output.
    pub printed: Vec<Printed>,
}

/// Why a call has no result.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The module is at fault.
    #[error(transparent)]
    Script(#[from] ScriptFailure),
    /// Too many commands are waiting.
    #[error("all JavaScript engines are busy (modules.engines)")]
    Busy,
    /// Spawning a process or thread failed.
    #[error("failed to start a JavaScript engine: {0}")]
    Start(#[source] io::Error),
    /// The engine died or timed out, and so did its replacement.
    #[error("the JavaScript engine exited twice during this call")]
    Exited,
}

#[derive(Debug)]
enum Slot {
    Stopped,
    Idle(Connection),
    Busy { is_command: bool },
}

#[derive(Debug)]
struct Slots {
    all: Vec<Slot>,
    waiting_commands: usize,
}

impl Slots {
    /// Returns the index of a free engine, preferring an idle one to one that must be started first.
    fn any_free(&self) -> Option<usize> {
        let idle = self.all.iter().position(|it| matches!(it, Slot::Idle(_)));
        idle.or_else(|| self.all.iter().position(|it| matches!(it, Slot::Stopped)))
    }

    fn if_free(&self, index: usize) -> Option<usize> {
        (!matches!(self.all.get(index)?, Slot::Busy { .. })).then_some(index)
    }

    fn has_background_call(&self, index: usize) -> bool {
        matches!(self.all.get(index), Some(Slot::Busy { is_command: false }))
    }
}

/// The engines of a node. They end when this is dropped.
#[derive(Debug)]
pub struct Engines {
    host: Host,
    limits: Limits,
    slots: Mutex<Slots>,
    freed: Condvar,
    /// The ids of the programs in which a repeat has found a difference.
    impure: Mutex<BTreeSet<u64>>,
}

impl Engines {
    /// Creates a pool whose engines start on demand.
    #[must_use]
    pub fn new(host: Host, count: usize, limits: Limits) -> Self {
        let all = (0..count.max(1)).map(|_| Slot::Stopped).collect();
        Self {
            host,
            limits,
            slots: Mutex::new(Slots {
                all,
                waiting_commands: 0,
            }),
            freed: Condvar::new(),
            impure: Mutex::default(),
        }
    }

    /// Whether a command has had another result in a fresh instance. From then on, all the program's commands are
    /// repeated.
    pub fn is_impure(&self, program: &Program) -> bool {
        self.impure.lock().contains(&program.id)
    }

    fn repeats_all(&self, program: &Program) -> bool {
        self.limits.is_development || self.is_impure(program)
    }

    fn failed(&self, program: &Program, failure: ScriptFailure) -> EngineError {
        if failure.cause == Cause::Difference {
            self.impure.lock().insert(program.id);
        }
        failure.into()
    }

    /// Evaluates a module and validates its default export.
    ///
    /// # Errors
    /// See [`EngineError`].
    pub fn load(&self, program: &Program) -> Result<Loaded, EngineError> {
        self.load_into(&mut self.lease(None, false)?, program)
    }

    /// Calls a module, which is loaded first if the engine lacks it.
    ///
    /// # Errors
    /// See [`EngineError`].
    pub fn call(&self, program: &Program, call: Call<'_>) -> Result<Output, EngineError> {
        let request = Request::Call {
            id: program.id,
            input: call.input.into(),
            is_long: call.is_long,
            is_command: call.is_command,
            repeats_all: self.repeats_all(program),
        };
        let mut lease = self.lease(call.engine, call.is_command)?;
        // Calls have no side effects, so retry once if the engine dies. The loop allows more attempts than
        // that, because an attempt is also used up when the engine must load the module first.
        for _ in 0..4 {
            match self.round_trip(&mut lease, program, &request, call.is_long)? {
                Some(Reply::Output(text, printed)) => {
                    return Ok(Output {
                        text,
                        engine: lease.index,
                        printed,
                    });
                }
                Some(Reply::Failed(failure)) => return Err(self.failed(program, failure)),
                Some(Reply::NotLoaded | Reply::Loaded(_) | Reply::Batch(_)) | None => {
                    self.load_into(&mut lease, program)?;
                }
            }
        }
        Err(EngineError::Exited)
    }

    /// Runs commands in one round trip. The engine may stop early, so use [`Self::call`] for the commands that have no
    /// result. Returns no results if the engine dies, because any command may be the cause.
    pub fn call_batch(
        &self,
        program: &Program,
        inputs: &[String],
        engine: Option<usize>,
    ) -> Vec<Result<Output, EngineError>> {
        self.batch(program, inputs, engine, false)
    }

    /// Like [`Self::call_batch`], for folds. It also stops after the first one that fails.
    pub fn fold_batch(
        &self,
        program: &Program,
        inputs: &[String],
    ) -> Vec<Result<Output, EngineError>> {
        self.batch(program, inputs, None, true)
    }

    fn batch(
        &self,
        program: &Program,
        inputs: &[String],
        engine: Option<usize>,
        is_folds: bool,
    ) -> Vec<Result<Output, EngineError>> {
        let request = Request::Batch {
            id: program.id,
            inputs: inputs.into(),
            is_folds,
            repeats_all: self.repeats_all(program),
        };
        let Ok(mut lease) = self.lease(engine, !is_folds) else {
            return Vec::new();
        };
        let Ok(Some(Reply::Batch(replies))) =
            self.round_trip(&mut lease, program, &request, is_folds)
        else {
            return Vec::new();
        };
        let engine = lease.index;
        let results = replies.into_iter().map_while(|reply| match reply {
            Reply::Output(text, printed) => Some(Ok(Output {
                text,
                engine,
                printed,
            })),
            Reply::Failed(failure) => Some(Err(self.failed(program, failure))),
            Reply::NotLoaded | Reply::Loaded(_) | Reply::Batch(_) => None,
        });
        results.collect()
    }

    fn load_into(&self, lease: &mut Lease<'_>, program: &Program) -> Result<Loaded, EngineError> {
        let request = Request::Load {
            id: program.id,
            name: program.name.as_str().into(),
            source: (&*program.source).into(),
            limits: self.limits,
            dialect: program.dialect,
        };
        // The source exceeds the socket's buffer, so even writing it may block.
        blocking(|| {
            loop {
                match self.round_trip(lease, program, &request, true)? {
                    Some(Reply::Loaded(loaded)) => return Ok(loaded),
                    Some(Reply::Failed(failure)) => return Err(failure.into()),
                    Some(Reply::Output(..) | Reply::NotLoaded | Reply::Batch(_)) => {
                        return Err(EngineError::Exited);
                    }
                    None => {}
                }
            }
        })
    }

    /// Sends one request and reads the reply. Returns `None` the first time that the engine dies during this lease, so
    /// that the caller can retry.
    fn round_trip(
        &self,
        lease: &mut Lease<'_>,
        program: &Program,
        request: &Request<'_>,
        is_long: bool,
    ) -> Result<Option<Reply>, EngineError> {
        let mut connection = match lease.connection.take() {
            Some(connection) => connection,
            None => {
                let reply_timeout =
                    MIN_REPLY_TIMEOUT.max(self.limits.cpu_of(true) * TIMEOUT_FACTOR);
                blocking(|| Connection::start(&self.host, reply_timeout))
                    .map_err(EngineError::Start)?
            }
        };
        let error = match connection.round_trip(request) {
            Ok(reply) => {
                lease.connection = Some(connection);
                return Ok(Some(reply));
            }
            Err(error) => error,
        };
        if connection.exceeded_cpu_limit() {
            let (name, limit) = (&program.name, self.limits.cpu_of(is_long).as_millis());
            return Err(EngineError::Script(ScriptFailure::new(format!(
                "{name}.js: the call took more than {limit} ms of CPU time (modules.cpu_limit_ms), in a loop that \
                 calls built-in functions such as `sort` or `JSON.stringify`"
            ))));
        }
        tracing::warn!(module = program.name, %error, "a JavaScript engine exited");
        match std::mem::replace(&mut lease.has_died, true) {
            true => Err(EngineError::Exited),
            false => Ok(None),
        }
    }

    fn lease(&self, preferred: Option<usize>, is_command: bool) -> Result<Lease<'_>, EngineError> {
        let mut slots = self.slots.lock();
        let wanted =
            |slots: &Slots| preferred.map_or_else(|| slots.any_free(), |it| slots.if_free(it));
        if wanted(&slots).is_none() {
            let until = Instant::now() + SHORT_WAIT;
            self.freed
                .wait_while_until(&mut slots, |slots| wanted(slots).is_none(), until);
        }
        // If the preferred engine is running a view, wait for it. Another engine would not have the state
        // cached, so switching is worthwhile only when the preferred engine is busy with other commands.
        if preferred.is_some_and(|it| slots.has_background_call(it)) {
            let is_taken = |slots: &mut Slots| wanted(slots).is_none();
            blocking(|| {
                self.freed
                    .wait_while_for(&mut slots, is_taken, AFFINITY_WAIT)
            });
        }
        if let Some(index) = wanted(&slots).or_else(|| slots.any_free()) {
            return Ok(self.take(&mut slots, index, is_command));
        }
        if is_command && slots.waiting_commands >= MAX_WAITING {
            return Err(EngineError::Busy);
        }
        slots.waiting_commands += usize::from(is_command);
        drop(slots);
        Ok(blocking(|| {
            let mut slots = self.slots.lock();
            loop {
                if let Some(index) = slots.any_free() {
                    slots.waiting_commands -= usize::from(is_command);
                    return self.take(&mut slots, index, is_command);
                }
                self.freed.wait(&mut slots);
            }
        }))
    }

    fn take(&self, slots: &mut Slots, index: usize, is_command: bool) -> Lease<'_> {
        let connection = match std::mem::replace(&mut slots.all[index], Slot::Busy { is_command }) {
            Slot::Idle(connection) => Some(connection),
            Slot::Stopped | Slot::Busy { .. } => None,
        };
        Lease {
            engines: self,
            index,
            connection,
            has_died: false,
        }
    }
}

/// Exclusive use of one engine.
struct Lease<'a> {
    engines: &'a Engines,
    index: usize,
    connection: Option<Connection>,
    has_died: bool,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        let slot = self.connection.take().map_or(Slot::Stopped, Slot::Idle);
        self.engines.slots.lock().all[self.index] = slot;
        // Wake all waiters, because some want one particular engine.
        self.engines.freed.notify_all();
    }
}
