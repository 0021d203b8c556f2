//! The handlers of calls (effects that call another service), behind a type-erased interface.

use std::fmt;
use std::sync::Arc;

use super::TypeRegistry;
use crate::api::effects::calls::{Attempt, Call, CallError, Returned, is_call_name};
use crate::api::request::{Failure, FailureKind};
use crate::format::effects::{Delivery, Fill, Reply};
use crate::format::variant::exact;
use crate::modules::calls::ModuleCall;
use crate::replay::ports::BoxFuture;

type Run = dyn Fn(&str, Attempt) -> BoxFuture<'static, Returned> + Send + Sync;

/// The handler of one call. Cheap to clone.
#[derive(Clone)]
pub struct CallHandler(Handler);

#[derive(Clone)]
enum Handler {
    Rust {
        run: Arc<Run>,
        parse: fn(&str) -> serde_json::Result<()>,
    },
    Module(ModuleCall),
}

impl fmt::Debug for CallHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallHandler").finish_non_exhaustive()
    }
}

impl CallHandler {
    /// Runs the handler with the call's stored input. No application code runs until the future is first polled.
    pub async fn run(self, input: String, attempt: Attempt) -> Returned {
        match self.0 {
            Handler::Rust { run, .. } => run(&input, attempt).await,
            Handler::Module(call) => call.run(&input, &attempt).await,
        }
    }

    /// The module's handler; `None` if the handler is written in Rust.
    #[doc(hidden)]
    #[must_use]
    pub fn of_module(&self) -> Option<&ModuleCall> {
        match &self.0 {
            Handler::Rust { .. } => None,
            Handler::Module(call) => Some(call),
        }
    }

    /// The endpoint that the handler needs, if this node lacks it.
    #[doc(hidden)]
    #[must_use]
    pub fn missing_endpoint(&self) -> Option<&str> {
        self.of_module()?.missing_endpoint()
    }
}

/// Why a node's call configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallSetupError {
    /// Not a usable name.
    #[error("`{0}` is not a valid call name: use 1 to 64 characters from a-z, 0-9, _ and -")]
    Name(&'static str),
    /// Two handlers for one name.
    #[error("there are two handlers for the call `{0}`")]
    Taken(&'static str),
    /// Settings for a call that is not registered.
    #[error("[calls.{0}] names a call that has no handler; register one, or remove the section")]
    Unknown(String),
}

impl TypeRegistry {
    /// Adds the handler of a call.
    ///
    /// # Errors
    /// When its name is invalid or taken.
    pub fn register_call<C, F>(
        &mut self,
        handler: impl Fn(C, Attempt) -> F + Send + Sync + 'static,
    ) -> Result<(), CallSetupError>
    where
        C: Call,
        F: Future<Output = Result<C::Output, CallError>> + Send + 'static,
    {
        if !is_call_name(C::NAME) {
            return Err(CallSetupError::Name(C::NAME));
        }
        if self.calls.contains_key(C::NAME) {
            return Err(CallSetupError::Taken(C::NAME));
        }
        let run = move |input: &str, attempt: Attempt| -> BoxFuture<'static, Returned> {
            let running = exact::from_json::<C>(input).map(|call| handler(call, attempt));
            Box::pin(async move {
                match running {
                    Ok(running) => Returned::of::<C>(running.await),
                    Err(error) => {
                        Returned::Failed(format!("failed to parse the call's input: {error}"))
                    }
                }
            })
        };
        let handler = Handler::Rust {
            run: Arc::new(run),
            parse: |input| serde_json::from_str::<C>(input).map(drop),
        };
        self.calls.insert(C::NAME, CallHandler(handler));
        Ok(())
    }

    pub(crate) fn with_calls(mut self, calls: impl Iterator<Item = ModuleCall>) -> Self {
        self.calls
            .extend(calls.map(|call| (call.name, CallHandler(Handler::Module(call)))));
        self
    }

    /// The handler of the call with this name.
    #[must_use]
    pub fn call(&self, name: &str) -> Option<&CallHandler> {
        self.calls.get(name)
    }

    /// The calls that have a handler, in order.
    #[must_use]
    pub fn call_names(&self) -> Vec<&'static str> {
        self.calls.keys().copied().collect()
    }

    /// Checks that a call has a handler, and that its stored input parses.
    ///
    /// # Errors
    /// When the handler is missing or the input is invalid.
    pub fn check_call(&self, name: &str, input: &str) -> Result<(), Failure> {
        let Some(handler) = self.call(name) else {
            let detail = format!("the call `{name}` has no handler");
            return Err(Failure::new(FailureKind::UnknownCommand, detail));
        };
        match &handler.0 {
            Handler::Rust { parse, .. } => parse(input)
                .map_err(|error| Failure::new(FailureKind::MalformedBody, error.to_string())),
            Handler::Module(call) => call.check(input),
        }
    }

    /// Checks an effect's reply, the command that reports the effect's outcome back to the sending aggregate: its
    /// type, `source_type`, must accept that command. A placeholder stands in for the outcome.
    ///
    /// # Errors
    /// The failure that would result from sending the reply.
    #[doc(hidden)]
    pub fn check_reply(
        &self,
        source_type: &str,
        delivery: &Delivery,
        reply: &Reply,
    ) -> Result<(), Failure> {
        let is_module = self.activated_by(source_type).is_some();
        // If the reply is declared in Rust and receives a call's output, it already holds a placeholder of the
        // output's type. In any other reply, fill in a placeholder string.
        let sample = match delivery.fills_output(reply) && !is_module {
            true => reply.command.clone(),
            false => reply.filled("rejected"),
        };
        let checked = self.check_command(source_type, &sample.name, sample.body.as_bytes(), true);
        let pointer = checked
            .as_ref()
            .err()
            .and_then(|it| it.pointer.as_deref()?.get(1..));
        match &reply.fill {
            // Ignore an error in the placeholder itself: the schema may allow only certain codes, or expect an output
            // that is not a string.
            Fill::Code(field) | Fill::Outcome(field) if is_module && pointer == Some(field) => {
                Ok(())
            }
            _ => checked,
        }
    }
}
