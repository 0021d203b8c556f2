//! A command's representation inside a node.
//!
//! [`CommandRequest`] is public API and cannot gain fields, so whatever else a command carries is a field of its
//! envelope. Only public functions and the wire protocol convert between the two.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use crate::api::request::{Answer, CommandRequest};
use crate::format::effects::EffectId;
use crate::format::erasure::ERASE_COMMAND;
use crate::format::lasting::{Cause, LastingKey};

/// A request with its internal fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CommandEnvelope {
    /// The request, with its idempotency key in stored form.
    pub request: CommandRequest,
    /// Set if the request's idempotency key never expires.
    pub(crate) lasting: Option<Arc<Lasting>>,
    /// Whether the application itself sent the command. If so, it may be a command that HTTP clients cannot send.
    pub is_internal: bool,
    /// If set, the idempotency fingerprint is computed from this digest instead of the request's body.
    pub request_digest: Option<[u8; 16]>,
}

/// Metadata of a command with a [non-expiring idempotency key](crate::format::lasting).
#[derive(Debug, Clone)]
pub(crate) struct Lasting {
    /// Where the effect that sent the command came from. `None` if no effect sent it.
    pub(crate) cause: Option<Cause>,
    /// If a timer sent the command, its name and effect id. The command is dropped if the timer is no longer current.
    pub(crate) timer: Option<(String, EffectId)>,
    /// The codes of rejections that are not stored under the key, so that a retry is decided again.
    retryable: Vec<String>,
}

impl Lasting {
    pub(crate) fn is_retryable(&self, answer: &Answer) -> bool {
        matches!(answer, Answer::Rejected { code, .. } if self.retryable.contains(code))
    }
}

impl CommandEnvelope {
    /// An ordinary command.
    #[must_use]
    pub fn new(request: CommandRequest) -> Self {
        Self {
            request,
            lasting: None,
            is_internal: false,
            request_digest: None,
        }
    }

    /// Turns `request` into the built-in erase command, by replacing its command name and body.
    #[must_use]
    pub fn erase(request: CommandRequest) -> Self {
        let request = CommandRequest {
            command: ERASE_COMMAND.to_owned(),
            body: Bytes::from_static(b"{}"),
            ..request
        };
        Self {
            is_internal: true,
            ..Self::new(request)
        }
    }

    /// Makes the idempotency key, if any, never expire. Effects pass `cause`; timers also pass their name and id.
    #[must_use]
    pub fn lasting(mut self, cause: Option<Cause>, timer: Option<(String, EffectId)>) -> Self {
        let has_key = self.request.idempotency_key.is_some();
        self.lasting = has_key.then(|| {
            Arc::new(Lasting {
                cause,
                timer,
                retryable: Vec::new(),
            })
        });
        self
    }

    /// Sets the rejections that are not stored under the idempotency key, so a retry is decided again.
    #[doc(hidden)]
    #[must_use]
    pub fn with_retryable(mut self, codes: Vec<String>) -> Self {
        if let Some(lasting) = &mut self.lasting {
            Arc::make_mut(lasting).retryable = codes;
        }
        self
    }

    /// Whether the idempotency key never expires.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        self.lasting.is_some()
    }

    /// Converts a public API request, whose idempotency key may be an encoded [`LastingKey`].
    #[must_use]
    pub fn from_released(mut request: CommandRequest) -> Self {
        let encoded = request.idempotency_key.as_deref();
        let Some((LastingKey { key, cause, timer }, retryable)) =
            encoded.and_then(LastingKey::decode)
        else {
            return Self::new(request);
        };
        request.idempotency_key = Some(key);
        Self::new(request)
            .lasting(cause, timer)
            .with_retryable(retryable)
    }

    /// The idempotency key as the public API encodes it.
    #[must_use]
    pub fn released_key(&self) -> Option<Cow<'_, str>> {
        let key = self.request.idempotency_key.as_deref()?;
        let Some(lasting) = &self.lasting else {
            return Some(key.into());
        };
        let released = LastingKey {
            key: key.to_owned(),
            cause: lasting.cause.clone(),
            timer: lasting.timer.clone(),
        };
        Some(released.encode_with(lasting.retryable.clone()).into())
    }
}
