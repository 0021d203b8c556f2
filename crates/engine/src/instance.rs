//! One module in a QuickJS runtime of its own.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rquickjs::convert::Coerced;
use rquickjs::{
    CatchResultExt as _, CaughtError, Context, Ctx, Exception, Function, Module, Object,
    Persistent, Runtime, Value,
};
use rustix::time::{ClockId, clock_gettime};

use crate::console::{self, Console};
use crate::files::{GLOBALS, GLOBALS_2, NATIVE, RUNTIME};
use crate::location::SourceFile;
use crate::protocol::{Limits, Loaded, MAX_MESSAGE_CHARS, Printed, ScriptFailure};
use crate::random::Random;
use crate::values;
use crate::zones::{self, Zones};

/// The length at which the list of a definition's mistakes is cut.
const MAX_MISTAKES_CHARS: usize = 16 * MAX_MESSAGE_CHARS;
/// The stack that JavaScript may use. Its thread has several times as much.
const MAX_STACK_BYTES: usize = 1 << 20;
/// Cached states may use at most `1 / CACHE_SHARE` of the heap, by their estimated size.
const CACHE_SHARE: usize = 4;
/// A call that runs a batch of view events starts no new event after this time, to avoid delaying commands.
const BATCH_TIME: Duration = Duration::from_millis(10);
/// Replaying events may use this multiple of the heap limit, because the starting state and the remaining events are
/// on the heap too.
const LONG_CALL_HEAPS: usize = 3;
/// The time at the top level of an `api: 3` module that repeats a call. It differs from the usual 0 in every unit of
/// the calendar.
const REPEAT_LOAD_TIME_MS: f64 = 1_000_000_123_456.0;

pub(crate) fn cpu_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// The CPU time of the running call, as the interrupt handler sees it.
#[derive(Debug, Default)]
struct Budget {
    limit: Cell<Duration>,
    /// The thread's CPU time at which the call is interrupted. It is set at the first interrupt check,
    /// which comes after a few thousand instructions, so that most calls never read the CPU clock.
    deadline: Cell<Option<Duration>>,
    is_exceeded: Cell<bool>,
    /// The CPU limit per event, after input parsing.
    event_limit: Cell<Duration>,
    /// The time after which the call starts no new event.
    slice: Cell<Duration>,
    /// When the call's first event began.
    began: Cell<Option<Instant>>,
}

impl Budget {
    fn begin(&self, limit: Duration) {
        self.limit.set(limit);
        self.deadline.set(None);
        self.is_exceeded.set(false);
    }

    /// Starts the CPU budget of a call. Parsing the input always gets the higher CPU limit of a long call,
    /// even if `is_long` is false, because the input may hold a state that grew large while it was cached.
    fn begin_call(&self, limits: Limits, is_long: bool) {
        self.begin(limits.cpu_of(true));
        self.event_limit.set(limits.cpu_of(is_long));
        // A call can overrun `slice` by one event. Even then it ends well before the watchdog's limit and the socket
        // timeout.
        self.slice
            .set(if is_long { limits.cpu } else { BATCH_TIME });
        self.began.set(None);
    }

    /// Restarts the CPU limit for the next event or command. Returns whether the call has time left.
    fn next_event(&self) -> bool {
        self.deadline.set(None);
        self.limit.set(self.event_limit.get());
        let now = Instant::now();
        let began = self.began.get().unwrap_or(now);
        self.began.set(Some(began));
        now - began < self.slice.get()
    }

    fn check(&self) -> bool {
        let now = cpu_time(ClockId::ThreadCPUTime);
        let deadline = self.deadline.get().unwrap_or(now + self.limit.get());
        self.deadline.set(Some(deadline));
        self.is_exceeded.set(now > deadline);
        now > deadline
    }
}

/// Why a module does not load under one `api`.
pub(crate) struct LoadFailure {
    detail: String,
    pub(crate) api: u8,
    /// The module's declared `api`, if its top level has run. An invalid one counts as 1.
    pub(crate) declared: Option<u8>,
    pub(crate) is_over_limit: bool,
}

impl From<LoadFailure> for ScriptFailure {
    fn from(failure: LoadFailure) -> Self {
        Self {
            api: Some(failure.api),
            ..Self::new(failure.detail)
        }
    }
}

/// A loaded module.
pub(crate) struct Instance {
    /// What `start` of `runtime/main.js` has returned. It must be dropped before the context.
    exports: Persistent<Object<'static>>,
    context: Context,
    reporter: Reporter,
    pub(crate) random: Rc<Random>,
    /// The initial states of all types, as text.
    pub(crate) initial_states: String,
    /// Whether the instance must be reloaded because it ran out of memory, which cached states may have filled.
    pub(crate) needs_reload: bool,
}

impl Instance {
    /// `is_repeat` is for an instance that repeats a call in development.
    pub(crate) fn load(
        name: &str,
        source: &str,
        limits: Limits,
        api: u8,
        is_repeat: bool,
    ) -> Result<(Self, Loaded), LoadFailure> {
        let began = cpu_time(ClockId::ThreadCPUTime);
        // A failure to create the runtime is not the module's fault, so panic instead of returning `LoadFailure`.
        let runtime = Runtime::new().expect("failed to allocate memory for QuickJS");
        runtime.set_memory_limit(limits.heap_bytes);
        runtime.set_max_stack_size(MAX_STACK_BYTES);
        let budget = Rc::new(Budget::default());
        budget.begin(limits.cpu_of(true));
        let checked = Rc::clone(&budget);
        runtime.set_interrupt_handler(Some(Box::new(move || checked.check())));
        let context = Context::full(&runtime).expect("failed to allocate memory for QuickJS");
        let file = SourceFile::new(name, source);
        let reporter = Reporter {
            file,
            limits,
            budget,
            console: Rc::default(),
        };
        let random = Rc::new(Random::default());
        let mut declared = None;
        let (exports, manifest, initial_states) = context.with(|ctx| {
            let started = start(
                &ctx,
                &reporter,
                &random,
                source,
                api,
                is_repeat,
                &mut declared,
            )
            .and_then(|it| Ok((it.get("manifest")?, it.get("initialStates")?, it)));
            let max_chars = declared.map_or(MAX_MESSAGE_CHARS, |_| MAX_MISTAKES_CHARS);
            match started.catch(&ctx) {
                Ok((manifest, states, exports)) => {
                    Ok((Persistent::save(&ctx, exports), manifest, states))
                }
                Err(error) => Err(LoadFailure {
                    detail: reporter.explain(&error, max_chars),
                    api,
                    declared,
                    is_over_limit: reporter.budget.is_exceeded.get() || is_out_of_memory(&error),
                }),
            }
        })?;
        let loaded = Loaded {
            manifest,
            api: declared.unwrap_or(api),
            cpu: cpu_time(ClockId::ThreadCPUTime).saturating_sub(began),
            heap_bytes: u64::try_from(runtime.memory_usage().malloc_size).unwrap_or(0),
        };
        let instance = Self {
            exports,
            context,
            reporter,
            random,
            initial_states,
            needs_reload: false,
        };
        Ok((instance, loaded))
    }

    /// Takes the last call's console output. This may decode the source map, so it does not count towards the call's
    /// time limit.
    pub(crate) fn take_printed(&self) -> Vec<Printed> {
        self.reporter.console.take(&self.reporter.file)
    }

    pub(crate) fn call(&mut self, input: &str, is_long: bool) -> Result<String, ScriptFailure> {
        let reporter = &self.reporter;
        reporter.budget.begin_call(reporter.limits, is_long);
        reporter.console.begin_call();
        self.random.begin_call();
        let heaps = if is_long { LONG_CALL_HEAPS } else { 1 };
        let heap_bytes = reporter.limits.heap_bytes.saturating_mul(heaps);
        self.context.runtime().set_memory_limit(heap_bytes);
        let result = self.context.with(|ctx| {
            let exports = self.exports.clone().restore(&ctx);
            let exports = exports.map_err(|error| (ScriptFailure::new(error.to_string()), true))?;
            let function = |name| exports.get::<_, Function<'_>>(name);
            let output = function("call").and_then(|call| call.call((input,)));
            output.catch(&ctx).map_err(|error| {
                let mut detail = reporter.explain(&error, MAX_MESSAGE_CHARS);
                reporter.budget.begin(reporter.limits.cpu);
                if let Ok(place) = function("place")
                    .and_then(|it| it.call::<_, String>(()))
                    .catch(&ctx)
                {
                    detail = format!("{detail} (in {place})");
                }
                let step = function("step").and_then(|it| it.call(())).catch(&ctx);
                let failure = ScriptFailure {
                    step: step.unwrap_or(0),
                    ..ScriptFailure::new(detail)
                };
                (failure, is_out_of_memory(&error))
            })
        });
        result.map_err(|(failure, needs_reload)| {
            self.needs_reload = needs_reload;
            failure
        })
    }
}

/// Evaluates the runtime and the module, and stores the module's `api` in `declared`.
fn start<'js>(
    ctx: &Ctx<'js>,
    reporter: &Reporter,
    random: &Rc<Random>,
    source: &str,
    api: u8,
    is_repeat: bool,
    declared: &mut Option<u8>,
) -> rquickjs::Result<Object<'js>> {
    let (file, limits) = (&*reporter.file.name, reporter.limits);
    let host = Object::new(ctx.clone())?;
    host.set("parseUrl", Function::new(ctx.clone(), parse_url)?)?;
    let console = Rc::clone(&reporter.console);
    let is_muted = move || !limits.is_development && console.is_muted();
    host.set("isMuted", Function::new(ctx.clone(), is_muted)?)?;
    let console = Rc::clone(&reporter.console);
    let print = move |text: String, level: String, stack: String| {
        if limits.is_development {
            console::show(&text);
        }
        console.print(&text, level, stack);
    };
    host.set("print", Function::new(ctx.clone(), print)?)?;
    evaluate(
        ctx,
        &[("phalanx:/version.js", include_str!("../runtime/version.js"))],
    )?;
    let mut globals = evaluate(ctx, GLOBALS)?;
    if api > 1 {
        let zones = Zones::default();
        let offset = move |name: String, time_ms: i64| zones.offset(&name, time_ms);
        host.set("zoneOffset", Function::new(ctx.clone(), offset)?)?;
        host.set("zoneName", Function::new(ctx.clone(), zones::name)?)?;
        host.set("parseQuery", Function::new(ctx.clone(), parse_query)?)?;
        globals = evaluate(ctx, GLOBALS_2)?;
    }
    if is_repeat && api >= 3 {
        host.set("loadTime", REPEAT_LOAD_TIME_MS)?;
    }
    let install: Function<'_> = globals.get("install")?;
    install.call::<_, ()>((host,))?;
    let values = values::install(ctx, &evaluate(ctx, NATIVE)?)?;
    let start: Function<'_> = evaluate(ctx, RUNTIME)?.get("start")?;
    let module: Value<'_> = evaluate(ctx, &[(file, source)])?.get("default")?;
    let stated = module.as_object().map(|it| it.get::<_, Value<'_>>("api"));
    let stated = stated.transpose()?.and_then(|it| it.as_number());
    let later = [2_u8, 3]
        .into_iter()
        .find(|it| stated == Some(f64::from(*it)));
    *declared = Some(later.unwrap_or(1));
    // The later versions share their globals.
    if later.is_some() != (api > 1) {
        return Err(Exception::throw_type(ctx, "`api` must be a constant"));
    }
    let budget = Rc::clone(&reporter.budget);
    let next_event = Function::new(ctx.clone(), move || budget.next_event())?;
    let random = Rc::clone(random);
    let random_hex = move |count: u16| random.hex(count, limits.is_development);
    let random_hex = Function::new(ctx.clone(), random_hex)?;
    let cache_bytes = limits.heap_bytes / CACHE_SHARE;
    let arguments = (
        module,
        cache_bytes,
        next_event,
        random_hex,
        limits.is_development,
        is_repeat,
    );
    let exports: Object<'_> = start.call(arguments)?;
    exports.prop("values", values)?;
    // Freeze last, because libraries add registries to `globalThis` while loading.
    ctx.eval::<(), _>("Object.freeze(globalThis), undefined")?;
    Ok(exports)
}

/// Evaluates the JavaScript `files` in order, and returns the exports of the last one.
fn evaluate<'js>(ctx: &Ctx<'js>, files: &[(&str, &str)]) -> rquickjs::Result<Object<'js>> {
    let mut exports = Object::new(ctx.clone())?;
    for (name, source) in files {
        let (module, done) = Module::declare(ctx.clone(), *name, *source)?.eval()?;
        done.finish::<()>()?;
        exports = module.namespace()?;
    }
    Ok(exports)
}

/// Parses a URL and returns its parts, in the order of `URL_PARTS` in `runtime/globals.js`.
fn parse_url(text: String, base: Option<String>) -> Option<Vec<String>> {
    use url::{Url, quirks};
    let url = match base {
        Some(base) => Url::parse(&base).ok()?.join(&text).ok()?,
        None => Url::parse(&text).ok()?,
    };
    let parts = [
        quirks::href(&url),
        &quirks::origin(&url),
        quirks::protocol(&url),
        quirks::username(&url),
        quirks::password(&url),
        quirks::host(&url),
        quirks::hostname(&url),
        quirks::port(&url),
        quirks::pathname(&url),
        quirks::search(&url),
        quirks::hash(&url),
    ];
    Some(parts.map(str::to_owned).into())
}

/// Returns `[name, value]` pairs.
fn parse_query(query: String) -> Vec<Vec<String>> {
    let pairs = url::form_urlencoded::parse(query.as_bytes()).into_owned();
    pairs.map(|(name, value)| vec![name, value]).collect()
}

/// A thrown `null` counts too, because QuickJS throws it when it cannot even allocate the error object.
fn is_out_of_memory(error: &CaughtError<'_>) -> bool {
    match error {
        CaughtError::Exception(error) => error.message().is_some_and(|it| it == "out of memory"),
        CaughtError::Value(value) => value.is_null(),
        CaughtError::Error(error) => matches!(error, rquickjs::Error::Allocation),
    }
}

/// Formats a module's failures.
struct Reporter {
    file: SourceFile,
    limits: Limits,
    budget: Rc<Budget>,
    console: Rc<Console>,
}

impl Reporter {
    fn explain(&self, error: &CaughtError<'_>, max_chars: usize) -> String {
        let message = if self.budget.is_exceeded.get() {
            let limit = self.budget.limit.get().as_millis();
            format!("the call took more than {limit} ms of CPU time (modules.cpu_limit_ms)")
        } else if is_out_of_memory(error) {
            let limit = self.limits.heap_bytes;
            format!("the call needs more than {limit} bytes of memory (modules.heap_bytes)")
        } else {
            message_of(error).chars().take(max_chars).collect()
        };
        let frames = match error {
            CaughtError::Exception(error) => self.file.frames(&error.stack().unwrap_or_default()),
            CaughtError::Value(_) | CaughtError::Error(_) => Vec::new(),
        };
        if self.limits.is_development && frames.len() > 1 {
            let trace = format!("{message}\n  at {}", frames.join("\n  at "));
            self.console.show_trace(trace);
        }
        format!("{}: {message}", frames.first().unwrap_or(&self.file.name))
    }
}

fn message_of(error: &CaughtError<'_>) -> String {
    match error {
        CaughtError::Exception(error) => {
            let message = error.message().unwrap_or_default();
            match error.get::<_, String>("name").as_deref() {
                Ok("ContractError") | Err(_) => message,
                Ok(_) if message.starts_with("could not load module") => format!(
                    "{message}: a module must be one file without imports; use `phalanx deploy`, which bundles \
                     imported files"
                ),
                Ok(name) if message.contains("read-only") || message.contains("not extensible") => {
                    format!(
                        "{name}: {message}; states and events are frozen, so return a changed copy"
                    )
                }
                Ok(name) => format!("{name}: {message}"),
            }
        }
        CaughtError::Value(value) => {
            let json = value.ctx().json_stringify(value.clone()).catch(value.ctx());
            let text = json.ok().flatten().and_then(|it| it.to_string().ok());
            let text = text.or_else(|| Some(value.get::<Coerced<String>>().ok()?.0));
            format!("it threw {}", text.unwrap_or_default())
        }
        CaughtError::Error(rquickjs::Error::WouldBlock) => {
            "the module awaits a promise that never settles".to_owned()
        }
        CaughtError::Error(error) => error.to_string(),
    }
}
