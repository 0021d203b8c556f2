//! Calls: effects that run an async function of the application, such as a payment or an e-mail.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{EffectError, Effects, Replies, json_command, target};
use crate::api::aggregate::Aggregate;
use crate::api::names::StreamName;
use crate::format::effects::{Delivery, Fill, JsonCommand, Reply};
use crate::format::variant::skipped;
use crate::format::{calls, finite};

/// The maximum size of a call's output as JSON, in bytes.
pub const MAX_CALL_OUTPUT_BYTES: usize = 64 << 10;
const MAX_CODE_BYTES: usize = 200;
const MAX_NAME_BYTES: usize = 64;
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The input of a call. It is stored as JSON until the call has its outcome.
pub trait Call: Serialize + DeserializeOwned + Send + 'static {
    /// The call's name in settings, metrics and stored effects: 1 to 64 characters from `a-z`, `0-9`, `_` and `-`.
    const NAME: &'static str;

    /// What its handler returns, at most [`MAX_CALL_OUTPUT_BYTES`] as JSON. It is stored for ever.
    type Output: Serialize + DeserializeOwned + Send + 'static;
}

/// One run of a call's handler.
#[derive(Debug, Clone)]
pub struct Attempt {
    key: String,
    number: u32,
    traceparent: String,
    #[doc(hidden)]
    pub declared_ms: i64,
}

impl Attempt {
    /// A first attempt under this key, for testing a handler.
    #[must_use]
    pub fn new(key: impl Into<String>) -> Self {
        Self::numbered(key.into(), 1, String::new())
    }

    /// Creates an attempt; `traceparent` is empty if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn numbered(key: String, number: u32, traceparent: String) -> Self {
        Self {
            key,
            number,
            traceparent,
            declared_ms: 0,
        }
    }

    /// Sets when the effect was declared.
    #[doc(hidden)]
    #[must_use]
    pub fn declared_at(mut self, time_us: i64) -> Self {
        self.declared_ms = time_us / 1000;
        self
    }

    /// The idempotency key to pass to the external service: a UUID that is the same for every attempt of this call,
    /// on every node.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The attempt number, from 1. It restarts under a new leader, so 1 may still be a retry.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The W3C trace context to pass on, if the call has one.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        Some(self.traceparent.as_str()).filter(|text| !text.is_empty())
    }
}

/// Why an attempt has no output. `?` turns any error into a [retry](Self::retry).
// Must not implement `Error`: that would conflict with `From<E: Error>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallError {
    is_rejection: bool,
    text: String,
    wait: Duration,
}

impl CallError {
    /// The external service has refused permanently. The calling aggregate gets its `rejected` reply with `code`,
    /// such as `card-declined`. The code must be 1 to 200 bytes long.
    #[must_use]
    pub fn rejected(code: impl Into<String>) -> Self {
        Self {
            is_rejection: true,
            text: code.into(),
            wait: Duration::ZERO,
        }
    }

    /// The outcome is unknown, so the call is tried again under the same key. Operators see `error` in the log
    /// and in the call's status.
    #[must_use]
    pub fn retry(error: impl Display) -> Self {
        Self::retry_after(error, Duration::ZERO)
    }

    /// As [`retry`](Self::retry), but the node pauses all calls of this name for `wait` (at most an hour).
    /// [`parse_retry_after`] reads `wait` from a provider's header.
    #[must_use]
    pub fn retry_after(error: impl Display, wait: Duration) -> Self {
        Self {
            is_rejection: false,
            text: error.to_string(),
            wait: wait.min(MAX_RETRY_AFTER),
        }
    }
}

impl Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_rejection {
            f.write_str("rejected as ")?;
        }
        f.write_str(&self.text)
    }
}

impl<E: Error> From<E> for CallError {
    fn from(error: E) -> Self {
        // HTTP clients keep the reason, such as a refused connection, in `source()`.
        let (mut text, mut source) = (error.to_string(), error.source());
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        Self::retry(text)
    }
}

/// The wait that a `Retry-After` header asks for, up to an hour. `None` if it is neither seconds nor an HTTP date.
#[must_use]
pub fn parse_retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    let wait = match value.trim().parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => {
            let date = jiff::fmt::rfc2822::parse(value.trim()).ok()?.timestamp();
            Duration::try_from(date.duration_since(now)).unwrap_or_default()
        }
    };
    Some(wait.min(MAX_RETRY_AFTER))
}

/// A call handler's type-erased result.
#[doc(hidden)]
#[derive(Debug)]
pub enum Returned {
    /// Its output.
    Done(Box<RawValue>),
    /// A rejection's code.
    Rejected(String),
    /// A retryable error.
    Failed(String),
    /// The outcome cannot be stored, or a module's code failed. Holds the reason.
    Unstorable(String),
    /// A retryable error, with the provider's requested backoff.
    Deferred(String, Duration),
}

impl Returned {
    pub fn of<C: Call>(result: Result<C::Output, CallError>) -> Self {
        let output = match result {
            Ok(output) => {
                finite::check(&output).and_then(|()| serde_json::value::to_raw_value(&output))
            }
            Err(error) => return Self::of_error(error),
        };
        let read_back =
            |json: Box<RawValue>| serde_json::from_str::<C::Output>(json.get()).map(|_| json);
        match output.and_then(read_back) {
            Ok(json) => Self::of_json(json),
            Err(error) => Self::Unstorable(format!(
                "the call's output cannot be written as JSON and read back: {error}"
            )),
        }
    }

    pub fn of_json(output: Box<RawValue>) -> Self {
        match output.get().len() {
            ..=MAX_CALL_OUTPUT_BYTES => Self::Done(output),
            bytes => Self::Unstorable(format!(
                "the call's output is {bytes} bytes long, but must not be more than {MAX_CALL_OUTPUT_BYTES}"
            )),
        }
    }

    pub fn of_error(
        CallError {
            is_rejection,
            text,
            wait,
        }: CallError,
    ) -> Self {
        match is_rejection {
            false if wait.is_zero() => Self::Failed(text),
            false => Self::Deferred(text, wait),
            true if (1..=MAX_CODE_BYTES).contains(&text.len()) => Self::Rejected(text),
            true => Self::Unstorable(format!(
                "a rejection code must be 1 to {MAX_CODE_BYTES} bytes long"
            )),
        }
    }
}

#[doc(hidden)]
pub fn is_call_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'-';
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed)
}

impl<'a, A: Aggregate> Effects<'a, A> {
    /// Schedules the handler of `C` to run with this input after the event commits.
    ///
    /// The handler runs at least once, always under the same [key](Attempt::key), until it returns an output or a
    /// rejection. One aggregate's calls of one name run in order.
    pub fn call<C: Call>(&mut self, call: C) -> CallReplies<'_, 'a, A, C> {
        let source = target(A::TYPE, self.aggregate_id);
        let delivery = source.and_then(|source| delivery(&source, &call));
        CallReplies {
            replies: self.deliver(delivery),
            _call: PhantomData,
        }
    }
}

fn delivery<C: Call>(source: &StreamName, call: &C) -> Result<Delivery, EffectError> {
    let target = calls::target(C::NAME, source).ok();
    let target = target.filter(|_| is_call_name(C::NAME));
    let target = target.ok_or_else(|| {
        invalid::<C>("its name must be 1 to 64 characters from a-z, 0-9, `_` and `-`")
    })?;
    let kept = skipped::check_type::<C>().and(skipped::check_type::<C::Output>());
    kept.map_err(|error| invalid::<C>(error.to_string()))?;
    let body = finite::check(call)
        .and_then(|()| serde_json::to_string(call))
        .and_then(|body| serde_json::from_str::<C>(&body).map(|_| body))
        .map_err(|error| {
            invalid::<C>(format!(
                "the input cannot be written as JSON and read back: {error}"
            ))
        })?;
    let name = C::NAME.to_owned();
    Ok(Delivery::new(target, JsonCommand { name, body }))
}

fn invalid<C: Call>(reason: impl Into<String>) -> EffectError {
    EffectError::Call {
        name: C::NAME,
        reason: reason.into(),
    }
}

/// Declares the reply commands that this aggregate receives when a call has an outcome.
#[derive(Debug)]
pub struct CallReplies<'e, 'a, A, C> {
    replies: Replies<'e, 'a, A>,
    _call: PhantomData<fn() -> C>,
}

impl<A: Aggregate, C: Call> CallReplies<'_, '_, A, C> {
    /// Says that a rejection is normal, and needs neither a reply nor an operator.
    pub fn ignore_rejection(mut self) -> Self {
        self.replies = self.replies.ignore_rejection();
        self
    }
}

impl<A: Aggregate, C: Call> CallReplies<'_, '_, A, C>
where
    A::Command: Serialize,
{
    /// Allows the replies that follow to be commands that clients may send too.
    #[must_use]
    pub fn public_replies(mut self) -> Self {
        self.replies = self.replies.public_replies();
        self
    }

    /// Sets the reply for when the handler returns an output.
    pub fn done(mut self, command: A::Command) -> Self {
        self.replies = self.replies.done(command);
        self
    }

    /// As [`done`](Self::done), with the output in the command's field `field`. The field must be a `C::Output` or
    /// `Option<C::Output>`.
    pub fn done_with(mut self, command: A::Command, field: &str) -> Self {
        let reply = json_command::<A>(&command).and_then(|it| output_reply::<C>(it, field));
        self.replies = self.replies.set(reply, |delivery| &mut delivery.done);
        self
    }

    /// Sets the reply for when the handler rejects, or an operator gives the call up.
    pub fn rejected(mut self, command: A::Command) -> Self {
        self.replies = self.replies.rejected(command);
        self
    }

    /// As [`rejected`](Self::rejected), with the rejection's code in the command's string field `field`.
    pub fn rejected_with(mut self, command: A::Command, field: &str) -> Self {
        self.replies = self.replies.rejected_with(command, field);
        self
    }
}

/// Builds a reply whose `field` will receive the call's output. Checks that the field's current value, a
/// placeholder, parses as `Option<C::Output>`.
fn output_reply<C: Call>(command: JsonCommand, field: &str) -> Result<Reply, EffectError> {
    let mut fields: BTreeMap<String, Box<RawValue>> =
        serde_json::from_str(&command.body).unwrap_or_default();
    let fits = |json: Box<RawValue>| serde_json::from_str::<Option<C::Output>>(json.get()).is_ok();
    if !fields.remove(field).is_some_and(fits) {
        let name = &command.name;
        return Err(invalid::<C>(format!(
            "the reply command `{name}` needs a field `{field}` with the same type as the call's output"
        )));
    }
    let fill = Fill::Outcome(field.to_owned());
    Ok(Reply { command, fill })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_at_most_an_hour() {
        let now: Timestamp = "2021-01-02T09:30:00Z".parse().unwrap();
        for (value, seconds) in [
            (" 60", Some(60)),
            ("2.0", Some(2)),
            ("86400", Some(3600)),
            ("Sat, 02 Jan 2021 09:30:07 GMT", Some(7)),
            ("Sat, 02 Jan 2021 09:00:00 GMT", Some(0)),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
        ] {
            assert_eq!(
                parse_retry_after(value, now),
                seconds.map(Duration::from_secs),
                "{value}"
            );
        }
        let returned = Returned::of_error(CallError::retry_after("busy", Duration::MAX));
        assert!(matches!(returned, Returned::Deferred(_, wait) if wait == MAX_RETRY_AFTER));
    }
}
