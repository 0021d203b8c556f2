//! The handlers of calls, behind a type-erased interface.

use std::fmt;
use std::sync::Arc;

use super::TypeRegistry;
use crate::api::effects::calls::{Attempt, Call, CallError, Returned, is_call_name};
use crate::api::request::{Failure, FailureKind};
use crate::replay::ports::BoxFuture;

type Run = dyn Fn(&str, Attempt) -> BoxFuture<'static, Returned> + Send + Sync;

/// The handler of one call. Cheap to clone.
#[derive(Clone)]
pub struct CallHandler {
    run: Arc<Run>,
    parse: fn(&str) -> serde_json::Result<()>,
}

impl fmt::Debug for CallHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallHandler").finish_non_exhaustive()
    }
}

impl CallHandler {
    /// Runs it with a stored input. None of the application's code runs before the first poll.
    pub async fn run(self, input: String, attempt: Attempt) -> Returned {
        let running = (self.run)(&input, attempt);
        running.await
    }
}

/// Why the calls of a node do not fit together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallSetupError {
    /// Not a usable name.
    #[error("`{0}` is not the name of a call: use 1 to 64 of a-z, 0-9, _ and -")]
    Name(&'static str),
    /// Two handlers for one name.
    #[error("there are two handlers for the call `{0}`")]
    Taken(&'static str),
    /// Settings for a call that is not registered.
    #[error("[calls.{0}] names a call that this program has no handler for")]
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
            let running = serde_json::from_str::<C>(input).map(|call| handler(call, attempt));
            Box::pin(async move {
                match running {
                    Ok(running) => Returned::of::<C>(running.await),
                    Err(error) => Returned::Failed(format!("its input does not parse: {error}")),
                }
            })
        };
        let handler = CallHandler {
            run: Arc::new(run),
            parse: |input| serde_json::from_str::<C>(input).map(drop),
        };
        self.calls.insert(C::NAME, handler);
        Ok(())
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
    /// When it has none, or does not.
    pub fn check_call(&self, name: &str, input: &str) -> Result<(), Failure> {
        let Some(handler) = self.call(name) else {
            let detail = format!("the call `{name}` has no handler");
            return Err(Failure::new(FailureKind::UnknownCommand, detail));
        };
        (handler.parse)(input)
            .map_err(|error| Failure::new(FailureKind::MalformedBody, error.to_string()))
    }
}
