//! The engine's side of the protocol: loads modules, and answers calls one at a time.

use std::io::{self, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use rustix::time::ClockId;

use crate::budget::cpu_time;
use crate::instance::{Instance, LoadFailure};
use crate::protocol::{
    self, Cause, Dialect, EXIT_CPU_LIMIT, Limits, Loaded, Reply, Request, ScriptFailure,
};
use crate::repeats::{Repeat, Repeats, Subject};

const STACK_BYTES: usize = 8 << 20;
/// How many versions of a module stay loaded: the active one, the previous one, one that still updates old view rows,
/// and one being deployed.
const MAX_VERSIONS: usize = 4;
/// The limit on modules loaded in one engine, counting each version. An evicted module is reloaded on
/// its next call.
const MAX_LOADED: usize = 256;
/// The watchdog gives a call extra time to read an input of at least this size.
const LARGE_INPUT_BYTES: usize = 64 << 10;
/// A batch starts no new call after this CPU time, so that slow commands spread over all engines.
const BATCH_CPU: Duration = Duration::from_millis(2);
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(20);

/// Serves the node that has started this process, until it closes the socket on standard input.
///
/// # Errors
/// When standard input is not a socket, or a thread cannot be started.
pub fn serve_parent() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.local_addr()?;
    let serving = spawn(socket, Some(Watchdog::start()?))?;
    serving
        .join()
        .map_err(|_| io::Error::other("the engine panicked"))
}

pub(crate) fn spawn(socket: UnixStream, watchdog: Option<Watchdog>) -> io::Result<JoinHandle<()>> {
    let serve = move || {
        let mut server = Server {
            modules: Vec::new(),
            watchdog,
        };
        let mut input = BufReader::new(&socket);
        // Any error means that the node has closed the socket.
        while let Ok(request) = protocol::read(&mut input)
            && protocol::write(&socket, &server.answer(request)).is_ok()
        {}
    };
    let thread = thread::Builder::new().name("module-engine".to_owned());
    thread.stack_size(STACK_BYTES).spawn(serve)
}

/// Ends the process when a call has used twice its CPU limit. QuickJS normally interrupts a call at the
/// limit, but checks too rarely in a loop that calls slow built-in functions.
#[derive(Debug)]
pub(crate) struct Watchdog {
    /// The running call's number in the upper 32 bits, and its CPU limit in milliseconds in the lower 32
    /// bits. 0 between calls.
    call: Arc<AtomicU64>,
    calls: u32,
    thread: Thread,
}

impl Watchdog {
    fn start() -> io::Result<Self> {
        let call = Arc::new(AtomicU64::new(0));
        let watched = Arc::clone(&call);
        let watch = move || {
            let (mut seen, mut since) = (0, Duration::ZERO);
            loop {
                thread::sleep(WATCHDOG_INTERVAL);
                let (call, now) = (
                    watched.load(Ordering::Acquire),
                    cpu_time(ClockId::ProcessCPUTime),
                );
                if call == 0 {
                    thread::park();
                } else if call != seen {
                    (seen, since) = (call, now);
                } else if now - since > 2 * Duration::from_millis(call & u64::from(u32::MAX)) {
                    std::process::exit(EXIT_CPU_LIMIT);
                }
            }
        };
        let thread = thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(watch)?;
        Ok(Self {
            call,
            calls: 0,
            thread: thread.thread().clone(),
        })
    }

    fn watch<T>(this: &mut Option<Self>, limit: Duration, run: impl FnOnce() -> T) -> T {
        let Some(this) = this else {
            return run();
        };
        this.calls = this.calls.wrapping_add(1);
        let limit_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX).max(1);
        let call = u64::from(this.calls) << 32 | u64::from(limit_ms);
        this.call.store(call, Ordering::Release);
        this.thread.unpark();
        let result = run();
        this.call.store(0, Ordering::Release);
        result
    }
}

struct Module {
    id: u64,
    name: String,
    source: String,
    limits: Limits,
    dialect: Dialect,
    instance: Instance,
    was_called: bool,
    repeats: Repeats,
}

impl Module {
    fn call(
        &mut self,
        watchdog: &mut Option<Watchdog>,
        input: &str,
        is_long: bool,
    ) -> Result<String, ScriptFailure> {
        let limit = (self.limits).cpu_of(is_long || input.len() >= LARGE_INPUT_BYTES);
        Watchdog::watch(watchdog, limit, || self.instance.call(input, is_long))
    }

    /// Makes the call. If it is due, repeats it in a fresh instance, and fails if that has another result.
    fn command(
        &mut self,
        watchdog: &mut Option<Watchdog>,
        input: &str,
        is_long: bool,
        repeats_all: bool,
    ) -> Result<String, ScriptFailure> {
        let (subject, began) = (Subject::of(input), Instant::now());
        // A repeat is a load and a few long calls.
        let limit = 3 * self.limits.cpu_of(true);
        let prepare = || Repeat::prepare(&mut self.instance, &subject, input);
        let is_due = repeats_all || self.repeats.is_due(&subject);
        let repeat = is_due.then(|| Watchdog::watch(watchdog, limit, prepare));
        let output = self.call(watchdog, input, is_long)?;
        let Some(repeat) = repeat.flatten() else {
            self.repeats.count_call(began.elapsed());
            return Ok(output);
        };
        let differs = Watchdog::watch(watchdog, limit, || {
            let limits = Limits {
                is_development: false,
                ..self.limits
            };
            let fresh = Instance::load(&self.name, &self.source, limits, self.dialect, true);
            let (fresh, _) = fresh.ok()?;
            repeat.differs(&mut self.instance, &output, fresh)
        });
        self.repeats.count_repeat(&subject, began.elapsed());
        if differs == Some(true) {
            self.instance.needs_reload = true;
            return Err(subject.difference(&self.name));
        }
        Ok(output)
    }
}

struct Server {
    /// The loaded modules, from least to most recently used.
    modules: Vec<Module>,
    watchdog: Option<Watchdog>,
}

impl Server {
    fn answer(&mut self, request: Request<'_>) -> Reply {
        let answered = match request {
            Request::Load {
                id,
                name,
                source,
                limits,
                dialect,
            } => self.load(id, &name, &source, limits, dialect),
            Request::Call {
                id,
                input,
                is_long,
                is_command,
                repeats_all,
            } => self.call(id, &input, is_long, is_command, repeats_all),
            Request::Batch {
                id,
                inputs,
                is_folds,
                repeats_all,
            } => Ok(self.batch(id, &inputs, is_folds, repeats_all)),
        };
        answered.unwrap_or_else(Reply::Failed)
    }

    fn batch(&mut self, id: u64, inputs: &[String], is_folds: bool, repeats_all: bool) -> Reply {
        let (began, until) = (Instant::now(), cpu_time(ClockId::ThreadCPUTime) + BATCH_CPU);
        let mut replies = Vec::with_capacity(inputs.len());
        for input in inputs {
            let reply = self.call(id, input, is_folds, !is_folds, repeats_all);
            // A view stops at a failed fold, and would repeat the later ones.
            let is_last = is_folds && reply.is_err();
            replies.push(reply.unwrap_or_else(Reply::Failed));
            // Only the CPU clock needs a system call, and it never runs faster than the other.
            if is_last
                || (began.elapsed() >= BATCH_CPU && cpu_time(ClockId::ThreadCPUTime) >= until)
            {
                break;
            }
        }
        Reply::Batch(replies)
    }

    fn load(
        &mut self,
        id: u64,
        name: &str,
        source: &str,
        limits: Limits,
        dialect: Option<Dialect>,
    ) -> Result<Reply, ScriptFailure> {
        let mut load = |dialect| {
            let load = || Instance::load(name, source, limits, dialect, false);
            Watchdog::watch(&mut self.watchdog, limits.cpu_of(true), load)
        };
        let of_first_runtime = |api| Dialect { api, runtime: 1 };
        let (instance, loaded) = match dialect {
            Some(dialect) => load(dialect),
            None => load_detecting_api(|api| load(of_first_runtime(api))),
        }?;
        self.modules.retain(|module| module.id != id);
        let mut versions = (self.modules.iter().enumerate()).filter(|(_, it)| it.name == name);
        let oldest = versions
            .next()
            .filter(|_| versions.count() + 1 >= MAX_VERSIONS);
        let is_full = self.modules.len() >= MAX_LOADED;
        if let Some(index) = oldest.map(|(index, _)| index).or(is_full.then_some(0)) {
            self.modules.remove(index);
        }
        self.modules.push(Module {
            id,
            name: name.to_owned(),
            source: source.to_owned(),
            limits,
            dialect: dialect.unwrap_or(of_first_runtime(loaded.api)),
            instance,
            was_called: false,
            repeats: Repeats::default(),
        });
        Ok(Reply::Loaded(loaded))
    }

    fn call(
        &mut self,
        id: u64,
        input: &str,
        is_long: bool,
        is_command: bool,
        repeats_all: bool,
    ) -> Result<Reply, ScriptFailure> {
        let Some(index) = self.modules.iter().rposition(|module| module.id == id) else {
            return Ok(Reply::NotLoaded);
        };
        let mut module = self.modules.remove(index);
        let output = match is_command {
            true => module.command(&mut self.watchdog, input, is_long, repeats_all),
            false => module.call(&mut self.watchdog, input, is_long),
        };
        let lacks_memory = output.as_ref().is_err_and(|it| it.cause == Cause::Heap);
        if std::mem::replace(&mut module.was_called, true) && lacks_memory {
            // Cached states may have filled the heap. Drop this instance: `NotLoaded` makes the node load a fresh one
            // and repeat the call.
            return Ok(Reply::NotLoaded);
        }
        let printed = module.instance.take_printed();
        if !module.instance.needs_reload {
            self.modules.push(module);
        }
        match output {
            Ok(text) => Ok(Reply::Output(text, printed)),
            Err(failure) => Err(ScriptFailure { printed, ..failure }),
        }
    }
}

type Attempt = Result<(Instance, Loaded), LoadFailure>;

/// Tries to load the module with `api` 1, then with 2. The declared version is known only after the module's top-level
/// code has run, and that code may already need the version's globals.
fn load_detecting_api(mut load: impl FnMut(u8) -> Attempt) -> Attempt {
    let first = match load(1) {
        Err(first) if !first.is_over_limit && first.declared != Some(1) => first,
        settled => return settled,
    };
    load(2).map_err(|second| match second.declared {
        Some(1) => first,
        _ => second,
    })
}
