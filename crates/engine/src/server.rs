//! The engine's side of the protocol: loads modules, and answers calls one at a time.

use std::io::{self, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use rustix::time::ClockId;

use crate::instance::{Instance, LoadFailure, cpu_time};
use crate::protocol::{self, EXIT_CPU_LIMIT, Limits, Loaded, Reply, Request, ScriptFailure};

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
    limits: Limits,
    api: u8,
    instance: Instance,
    was_called: bool,
    /// The module's source. Kept only in development mode, which reruns each command in a fresh instance.
    source: Option<String>,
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
                api,
            } => self.load(id, &name, &source, limits, api),
            Request::Call {
                id,
                input,
                is_long,
                is_command,
            } => self.call(id, &input, is_long, is_command),
            Request::Batch {
                id,
                inputs,
                is_folds,
            } => Ok(self.batch(id, &inputs, is_folds)),
        };
        answered.unwrap_or_else(Reply::Failed)
    }

    fn batch(&mut self, id: u64, inputs: &[String], is_folds: bool) -> Reply {
        let (began, until) = (Instant::now(), cpu_time(ClockId::ThreadCPUTime) + BATCH_CPU);
        let mut replies = Vec::with_capacity(inputs.len());
        for input in inputs {
            let reply = self.call(id, input, is_folds, !is_folds);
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
        api: Option<u8>,
    ) -> Result<Reply, ScriptFailure> {
        let mut load = |limits: Limits, api| {
            let load = || Instance::load(name, source, limits, api, false);
            Watchdog::watch(&mut self.watchdog, limits.cpu_of(true), load)
        };
        let mut attempt = match api {
            Some(api) => load(limits, api),
            None => load_detecting_api(|api| load(quiet(limits), api)),
        };
        if api.is_none() && limits.is_development {
            // Console output was muted while detecting the `api`, so load the module again with output enabled.
            attempt = load(limits, attempt.map_or_else(|it| it.api, |(_, it)| it.api));
        }
        let (instance, loaded) = attempt?;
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
            limits,
            api: loaded.api,
            instance,
            was_called: false,
            source: limits.is_development.then(|| source.to_owned()),
        });
        Ok(Reply::Loaded(loaded))
    }

    fn call(
        &mut self,
        id: u64,
        input: &str,
        is_long: bool,
        is_command: bool,
    ) -> Result<Reply, ScriptFailure> {
        let Some(index) = self.modules.iter().rposition(|module| module.id == id) else {
            return Ok(Reply::NotLoaded);
        };
        let mut module = self.modules.remove(index);
        let limit = module
            .limits
            .cpu_of(is_long || input.len() >= LARGE_INPUT_BYTES);
        let call = || module.instance.call(input, is_long);
        let mut output = Watchdog::watch(&mut self.watchdog, limit, call);
        if std::mem::replace(&mut module.was_called, true) && module.instance.needs_reload {
            // The call ran out of memory, perhaps because cached states filled the heap. Drop this instance:
            // `NotLoaded` makes the node load a fresh one and repeat the call.
            return Ok(Reply::NotLoaded);
        }
        if let (Ok(first), Some(source), true) = (&output, &module.source, is_command) {
            let repeat = || is_repeatable(&module, source, input, first);
            if !Watchdog::watch(&mut self.watchdog, module.limits.cpu_of(true), repeat) {
                module.instance.needs_reload = true;
                output = Err(unrepeatable(&module));
            }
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

fn quiet(limits: Limits) -> Limits {
    Limits {
        is_development: false,
        ..limits
    }
}

/// Whether a call gives `first` again in a fresh instance that prints nothing and gets the same random values.
///
/// Under `api: 3` that instance loads at another time, and makes the call twice: a counter in the module gives equal
/// results in two fresh instances.
fn is_repeatable(module: &Module, source: &str, input: &str, first: &str) -> bool {
    let limits = quiet(module.limits);
    let Ok((mut fresh, _)) = Instance::load(&module.name, source, limits, module.api, true) else {
        return false;
    };
    let runs = if module.api >= 3 { 2 } else { 1 };
    // A call gets its state from the node, so its result does not show a different initial state.
    (module.api < 3 || fresh.initial_states == module.instance.initial_states)
        && (0..runs).all(|_| {
            fresh.random.replay(&module.instance.random);
            fresh.call(input, false).is_ok_and(|it| it == first)
        })
}

fn unrepeatable(module: &Module) -> ScriptFailure {
    let cause = if module.api >= 3 {
        "Either it is reading a variable that a call changes; keep such values in the aggregate's state. Or the \
         module reads the clock while it loads, as in `.default(Date.now())`, which gives 0; use `context.now` in \
         `decide`"
    } else {
        "It must be reading a variable that an earlier call has changed; keep such values in the aggregate's state"
    };
    ScriptFailure::new(format!(
        "{}.js: the command has a different result in a freshly loaded module. {cause}",
        module.name
    ))
}
