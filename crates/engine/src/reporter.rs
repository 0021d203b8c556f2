//! Watches an instance's limits, and words its failures.

use std::cell::RefCell;
use std::rc::Rc;

use rquickjs::convert::Coerced;
use rquickjs::{CatchResultExt as _, CaughtError, Exception, Runtime, Value};

use crate::budget::Budget;
use crate::console::Console;
use crate::heap::Heap;
use crate::location::SourceFile;
use crate::protocol::{Cause, Limits};

pub(crate) struct Reporter {
    pub(crate) file: SourceFile,
    pub(crate) limits: Limits,
    pub(crate) budget: Rc<Budget>,
    pub(crate) console: Rc<Console>,
    heap: Rc<Heap>,
    /// The first error with which the running call has rejected a promise. That is how zod reports a refinement that
    /// throws.
    rejection: Rc<RefCell<Option<Thrown>>>,
}

impl Reporter {
    pub(crate) fn new(
        file: SourceFile,
        limits: Limits,
        budget: Rc<Budget>,
        heap: Rc<Heap>,
    ) -> Self {
        Self {
            file,
            limits,
            budget,
            heap,
            console: Rc::default(),
            rejection: Rc::default(),
        }
    }

    /// Interrupts the runtime's code once it is over a limit, and notes its rejections.
    pub(crate) fn watch(&self, runtime: &Runtime) {
        let (budget, heap) = (Rc::clone(&self.budget), Rc::clone(&self.heap));
        let is_over_limit = move || heap.has_refused() || budget.check();
        runtime.set_interrupt_handler(Some(Box::new(is_over_limit)));
        let rejection = Rc::clone(&self.rejection);
        runtime.set_host_promise_rejection_tracker(Some(Box::new(move |_, _, reason, _| {
            if rejection.borrow().is_none() {
                rejection.replace(Some(Thrown::of_value(&reason)));
            }
        })));
    }

    pub(crate) fn begin_call(&self, is_long: bool, heap_bytes: usize) {
        self.budget.begin_call(self.limits, is_long);
        self.heap.begin(heap_bytes);
        self.console.begin_call();
        self.rejection.take();
    }

    /// What a failure of the running call is due to.
    pub(crate) fn cause(&self) -> Cause {
        match (self.heap.has_refused(), self.budget.exceeded()) {
            (true, _) => Cause::Heap,
            (false, Some(_)) => Cause::CpuTime,
            (false, None) => Cause::Code,
        }
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.cause() != Cause::Code
    }

    /// Describes the running call's failure, and lets code run again.
    pub(crate) fn explain(&self, error: &CaughtError<'_>, max_chars: usize) -> String {
        let (lacks_memory, exceeded) = (self.heap.has_refused(), self.budget.exceeded());
        self.heap.forget_refusal();
        self.budget.begin(self.limits.cpu);
        let Thrown { mut message, stack } = Thrown::of(error);
        let mut frames = self.file.frames(&stack);
        if lacks_memory {
            let limit = self.limits.heap_bytes;
            message =
                format!("the call needs more than {limit} bytes of memory (modules.heap_bytes)");
        } else if let Some(limit) = exceeded {
            let limit = limit.as_millis();
            message =
                format!("the call took more than {limit} ms of CPU time (modules.cpu_limit_ms)");
        } else if let Some(cause) = self.rejection.take()
            // An error without a line of the module is the runtime's own, which may only know that it got a promise.
            && frames.is_empty()
            && !message.contains(&cause.message)
        {
            message = format!("{message}: {}", cause.message);
            frames = self.file.frames(&cause.stack);
        }
        let message: String = message.chars().take(max_chars).collect();
        if self.limits.is_development && frames.len() > 1 {
            let trace = format!("{message}\n  at {}", frames.join("\n  at "));
            self.console.show_trace(trace);
        }
        format!("{}: {message}", frames.first().unwrap_or(&self.file.name))
    }
}

/// The words and the stack trace of whatever was thrown.
struct Thrown {
    message: String,
    stack: String,
}

impl Thrown {
    fn of(error: &CaughtError<'_>) -> Self {
        let message = match error {
            CaughtError::Exception(error) => return Self::of_exception(error),
            CaughtError::Value(value) => return Self::of_value(value),
            CaughtError::Error(rquickjs::Error::WouldBlock) => {
                "the module awaits a promise that never settles".to_owned()
            }
            CaughtError::Error(error) => error.to_string(),
        };
        let stack = String::new();
        Self { message, stack }
    }

    fn of_value(value: &Value<'_>) -> Self {
        if let Some(error) = value.as_object().cloned().and_then(Exception::from_object) {
            return Self::of_exception(&error);
        }
        let json = value.ctx().json_stringify(value.clone()).catch(value.ctx());
        let json = json.ok().flatten().map(rquickjs::String::into_value);
        let text = text_of(json.as_ref().unwrap_or(value));
        Self {
            message: format!("it threw {}", text.as_deref().unwrap_or(value.type_name())),
            stack: String::new(),
        }
    }

    fn of_exception(error: &Exception<'_>) -> Self {
        let [name, message, stack] = ["name", "message", "stack"].map(|key| {
            let value = error.get::<_, Value<'_>>(key).catch(error.ctx()).ok();
            text_of(&value.filter(|it| !it.is_undefined())?)
        });
        let message = message.unwrap_or_default();
        let message = match name.as_deref() {
            Some("ContractError") | None => message,
            Some(_) if message.starts_with("could not load module") => format!(
                "{message}: a module must be one file without imports; use `phalanx deploy`, which bundles \
                 imported files"
            ),
            Some(name) if message.contains("read-only") || message.contains("not extensible") => {
                format!("{name}: {message}; states and events are frozen, so return a changed copy")
            }
            Some(name) => format!("{name}: {message}"),
        };
        let stack = stack.unwrap_or_default();
        Self { message, stack }
    }
}

/// Converts a value as `String` does. Half of a surrogate pair becomes U+FFFD.
fn text_of(value: &Value<'_>) -> Option<String> {
    let text = value.get::<Coerced<rquickjs::String<'_>>>();
    let text = text.and_then(|it| it.0.to_string_lossy());
    text.catch(value.ctx()).ok()
}
