//! One module in a QuickJS runtime of its own.

use std::collections::VecDeque;
use std::rc::Rc;

use rquickjs::{
    CatchResultExt as _, CaughtError, Context, Ctx, Exception, Function, Module, Object,
    Persistent, Runtime, Value,
};
use rustix::time::ClockId;

use crate::budget::{Budget, cpu_time};
use crate::files::{GLOBALS, GLOBALS_2, NATIVE, RUNTIME};
use crate::heap::Heap;
use crate::location::SourceFile;
use crate::protocol::{Cause, Dialect, Limits, Loaded, MAX_MESSAGE_CHARS, Printed, ScriptFailure};
use crate::random::Random;
use crate::reporter::Reporter;
use crate::zones::{self, Zones};
use crate::{console, math, values};

/// The length at which the list of a definition's mistakes is cut.
const MAX_MISTAKES_CHARS: usize = 16 * MAX_MESSAGE_CHARS;
/// The stack that JavaScript may use. Its thread has several times as much.
const MAX_STACK_BYTES: usize = 1 << 20;
/// Cached states may use at most `1 / CACHE_SHARE` of the heap, by their estimated size.
const CACHE_SHARE: usize = 4;
/// Replaying events may use this multiple of the heap limit, because the starting state and the remaining events are
/// on the heap too.
const LONG_CALL_HEAPS: usize = 3;
/// The heap that QuickJS may need for each byte of a call's input: two as a string, and three more to read that.
const HEAP_PER_INPUT_BYTE: usize = 5;
/// Replaying events may use this multiple of the stack, because it reaches `evolve` through other frames than a
/// command does, and the frames of another build may be larger.
const LONG_CALL_STACKS: usize = 2;
/// The time at the top level of a module that repeats a call. It differs from the usual 0 in every unit of the calendar.
const REPEAT_LOAD_TIME_MS: f64 = 1_000_000_123_456.0;

const OLD_API: &str = "new source needs `export default {api: 3, ...}`; to move up from `api` 1 or 2, write `api: 3`, \
    and correct what the deployment and your tests then name (docs/upgrade.md). Stored versions keep running, and \
    `phalanx modules activate` brings one back";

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

/// What a call has depended on besides its input.
#[derive(Debug)]
pub(crate) struct Circumstances {
    random: VecDeque<String>,
    /// How many events it has had time for.
    events: usize,
}

/// A loaded module.
pub(crate) struct Instance {
    /// What `start` of `runtime/main.js` has returned. It must be dropped before the context.
    exports: Persistent<Object<'static>>,
    context: Context,
    reporter: Reporter,
    pub(crate) runtime: u8,
    random: Rc<Random>,
    /// The initial states of all types, as text.
    pub(crate) initial_states: String,
    /// Whether the instance must be reloaded, as after running out of memory, which cached states may have filled.
    pub(crate) needs_reload: bool,
}

impl Instance {
    /// `is_repeat` is for an instance that repeats another's calls.
    pub(crate) fn load(
        name: &str,
        source: &str,
        limits: Limits,
        dialect: Dialect,
        is_repeat: bool,
    ) -> Result<(Self, Loaded), LoadFailure> {
        let (began, api) = (cpu_time(ClockId::ThreadCPUTime), dialect.api);
        let (budget, heap) = (Rc::new(Budget::default()), Rc::new(Heap::default()));
        // A failure to create the runtime is not the module's fault, so panic instead of returning `LoadFailure`.
        let runtime = Runtime::new_with_alloc(heap.allocator());
        let runtime = runtime.expect("failed to allocate memory for QuickJS");
        runtime.set_max_stack_size(MAX_STACK_BYTES);
        let context = Context::full(&runtime).expect("failed to allocate memory for QuickJS");
        budget.begin(limits.cpu_of(true));
        heap.begin(limits.heap_bytes);
        math::select(dialect.runtime);
        let reporter = Reporter::new(SourceFile::new(name, source), limits, budget, heap);
        reporter.watch(&runtime);
        let random = Rc::new(Random::default());
        let mut declared = None;
        let (exports, manifest, initial_states) = context.with(|ctx| {
            let started = start(
                &ctx,
                &reporter,
                &random,
                source,
                dialect,
                is_repeat,
                &mut declared,
            )
            .and_then(|it| Ok((it.get("manifest")?, it.get("initialStates")?, it)));
            let max_chars = declared.map_or(MAX_MESSAGE_CHARS, |_| MAX_MISTAKES_CHARS);
            match settle(&ctx, &reporter, started) {
                Ok((manifest, states, exports)) => {
                    Ok((Persistent::save(&ctx, exports), manifest, states))
                }
                Err(error) => Err(LoadFailure {
                    is_over_limit: reporter.is_over_limit(),
                    detail: reporter.explain(&error, max_chars),
                    api,
                    declared,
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
            runtime: dialect.runtime,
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

    /// The circumstances of the last call.
    pub(crate) fn circumstances(&self) -> Circumstances {
        Circumstances {
            random: self.random.recorded(),
            events: self.reporter.budget.events(),
        }
    }

    /// Makes a call as another instance has, but with the limits of a long call. Returns `None` if it exceeds them.
    pub(crate) fn repeat(
        &mut self,
        input: &str,
        circumstances: &Circumstances,
    ) -> Option<Result<String, ScriptFailure>> {
        self.random.replay(circumstances.random.clone());
        self.reporter.budget.fix_events(circumstances.events);
        match self.call(input, true) {
            Err(failure) if failure.cause != Cause::Code => None,
            result => Some(result),
        }
    }

    pub(crate) fn call(&mut self, input: &str, is_long: bool) -> Result<String, ScriptFailure> {
        let (reporter, runtime) = (&self.reporter, self.context.runtime());
        let (heaps, stacks) = match is_long {
            true => (LONG_CALL_HEAPS, LONG_CALL_STACKS),
            false => (1, 1),
        };
        // The input's text comes on top of the limit, because escapes can make it far larger than the state in it. But a
        // command never gets more than a replay.
        let heap = reporter.limits.heap_bytes;
        let for_input = (HEAP_PER_INPUT_BYTE * input.len()).min((LONG_CALL_HEAPS - 1) * heap);
        reporter.begin_call(is_long, heap * heaps + for_input);
        runtime.set_max_stack_size(MAX_STACK_BYTES * stacks);
        self.random.begin_call();
        math::select(self.runtime);
        let result = self.context.with(|ctx| {
            let exports = self.exports.clone().restore(&ctx);
            let exports = exports.map_err(|error| ScriptFailure::new(error.to_string()))?;
            let function = |name| exports.get::<_, Function<'_>>(name);
            let output = function("call").and_then(|call| call.call((input,)));
            settle(&ctx, reporter, output).map_err(|error| {
                let cause = reporter.cause();
                let mut detail = reporter.explain(&error, MAX_MESSAGE_CHARS);
                if let Ok(place) = function("place")
                    .and_then(|it| it.call::<_, String>(()))
                    .catch(&ctx)
                {
                    detail = format!("{detail} (in {place})");
                }
                let step = function("step").and_then(|it| it.call(())).catch(&ctx);
                ScriptFailure {
                    step: step.unwrap_or(0),
                    cause,
                    ..ScriptFailure::new(detail)
                }
            })
        });
        result.inspect_err(|failure| {
            self.needs_reload |= failure.cause == Cause::Heap || runtime.is_job_pending();
        })
    }
}

/// Ends a call. Runs the jobs of its promises, which would otherwise pile up. Fails it if it has exceeded a limit, even
/// if the module has caught that error: a replay has other limits, and would take another path.
fn settle<'js, T>(
    ctx: &Ctx<'js>,
    reporter: &Reporter,
    result: rquickjs::Result<T>,
) -> Result<T, CaughtError<'js>> {
    let result = result.catch(ctx);
    // A job that fails leaves the later ones in the queue.
    while !reporter.is_over_limit()
        && let Err(error) = ctx.drain_jobs()
    {
        drop(error.into_value(ctx));
    }
    match result {
        Ok(_) if reporter.is_over_limit() => Err(CaughtError::Error(rquickjs::Error::Unknown)),
        result => result,
    }
}

/// Evaluates the runtime and the module, and stores the module's `api` in `declared`.
fn start<'js>(
    ctx: &Ctx<'js>,
    reporter: &Reporter,
    random: &Rc<Random>,
    source: &str,
    Dialect { api, runtime }: Dialect,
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
    let version = format!("export const RUNTIME = {runtime};");
    evaluate(ctx, &[("phalanx:/version.js", &version)])?;
    math::install(ctx, runtime)?;
    let mut globals = evaluate(ctx, GLOBALS)?;
    if api > 1 {
        let zones = Zones::default();
        let offset = move |name: String, time_ms: i64| zones.offset(&name, time_ms);
        host.set("zoneOffset", Function::new(ctx.clone(), offset)?)?;
        host.set("zoneName", Function::new(ctx.clone(), zones::name)?)?;
        host.set("parseQuery", Function::new(ctx.clone(), parse_query)?)?;
        globals = evaluate(ctx, GLOBALS_2)?;
    }
    if is_repeat {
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
    if runtime > 1 && later != Some(3) {
        return Err(Exception::from_message(ctx.clone(), OLD_API)?.throw());
    }
    // The later versions share their globals.
    if later.is_some() != (api > 1) {
        return Err(Exception::throw_type(ctx, "`api` must be a constant"));
    }
    let budget = Rc::clone(&reporter.budget);
    let next_event = Function::new(ctx.clone(), move || budget.next_event())?;
    let random = Rc::clone(random);
    let random_hex = move |count: u16| random.hex(count);
    let random_hex = Function::new(ctx.clone(), random_hex)?;
    let cache_bytes = limits.heap_bytes / CACHE_SHARE;
    let arguments = (
        module,
        cache_bytes,
        limits.max_state_bytes as f64,
        next_event,
        random_hex,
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
