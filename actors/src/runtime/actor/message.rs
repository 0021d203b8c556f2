//! The messages of an aggregate's mailbox.

use std::sync::Arc;

use super::AggregateArguments;
use super::lending::Lend;
use crate::api::request::{Answer, CommandRequest, Failure, Lasting, Origin, Precondition};
use crate::api::transaction::members::AnyCommand;
use crate::format::effects::EffectId;
use crate::format::idempotency::{self, Fingerprint};
use crate::format::lasting::Refusal;
use crate::format::record::hash_key;
use crate::runtime::audience::Audience;
use crate::runtime::inboxes::KEY_PREFIX;
use crate::runtime::sequencer::Reply;

pub(crate) enum AggregateMessage {
    /// Decide a command.
    Command(Box<CommandMessage>),
    /// Reply with the state. If there is an `Audience`, the type's `present` function decides what it may see.
    Read(Reply, Option<Audience>),
    /// Lend the state to a transaction, and wait until it is back.
    Lend(Lend),
    /// No requests are in flight or will follow: snapshot or cache the state, and drop it.
    Passivate,
    /// Assigns this aggregate to a spare actor.
    Assign(Box<AggregateArguments>),
}

/// What the actor does for a command, unless a reply is already stored under the command's idempotency key.
pub(crate) enum Instruction {
    /// One of the aggregate's own commands.
    Decide(AnyCommand),
    /// Erase the aggregate.
    Erase,
    /// Reply with this answer, without deciding.
    Answer(Box<Answer>),
}

/// A parsed command with everything that its decision depends on.
pub(crate) struct CommandMessage {
    pub(crate) command: Instruction,
    pub(crate) name: String,
    pub(crate) key: Key,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) precondition: Precondition,
    pub(crate) representation: bool,
    pub(crate) dry_run: bool,
    pub(crate) traceparent: Option<Box<str>>,
    pub(crate) origin: Option<Box<Origin>>,
    pub(crate) reply: Reply,
}

/// The idempotency key of a command.
pub(crate) struct Key {
    pub(crate) text: String,
    pub(crate) hash: u128,
    /// The key is known to be unused, so no lookup is needed.
    pub(crate) is_new: bool,
    /// The command may be retried with this key, so the journal must index the key.
    pub(crate) remembered: bool,
    /// See [`CommandRequest::request_id`](crate::api::request::CommandRequest::request_id).
    pub(crate) request_id: Option<u64>,
    /// Set if the key never expires.
    pub(crate) lasting: Option<Arc<Lasting>>,
    /// The application itself sent the command, so it may be one that HTTP clients cannot send.
    pub(crate) is_internal: bool,
    /// If set, this digest replaces the command's body in the fingerprint.
    pub(crate) request_digest: Option<[u8; 16]>,
    /// The aggregate is erased. Redacted records have no fingerprint, so any reuse of the key counts as a retry.
    pub(super) is_target_erased: bool,
}

impl Key {
    pub(crate) fn new(
        text: String,
        is_new: bool,
        remembered: bool,
        request_id: Option<u64>,
        lasting: Option<Arc<Lasting>>,
    ) -> Self {
        Self {
            hash: hash_key(&text),
            text,
            is_new,
            remembered,
            request_id,
            lasting,
            is_internal: false,
            request_digest: None,
            is_target_erased: false,
        }
    }

    /// A copy of the key that the journal will not index.
    pub(super) fn unindexed(&self) -> Self {
        Self::new(self.text.clone(), true, false, None, None)
    }

    /// Whether an effect sent the command. An effect's idempotency key is unique. Unlike a client's key, it is
    /// never wrapped in quotation marks.
    pub(crate) fn is_of_effect(&self) -> bool {
        self.lasting.as_ref().is_some_and(|key| key.cause.is_some())
    }

    /// Whether an inbox's mapping made the command.
    pub(crate) fn is_of_inbox(&self) -> bool {
        self.lasting.is_some() && self.text.starts_with(KEY_PREFIX)
    }

    /// See [`Lasting::event_checksum`].
    pub(crate) fn event_checksum(&self) -> Option<u16> {
        self.lasting.as_ref()?.event_checksum
    }

    /// The name and id of the timer that sent the command, if one did.
    pub(crate) fn timer(&self) -> Option<&(String, EffectId)> {
        self.lasting.as_ref()?.timer.as_ref()
    }

    /// Handles the internal command built by [`Refusal::command`], and returns the refusal to store under this key.
    /// Returns `None` for any other command, or if this key can expire.
    pub(crate) fn refusal(&self, request: &CommandRequest) -> Option<Answer> {
        self.lasting.as_ref()?;
        Refusal::answer_from_request(request)
    }

    /// Hashes the command, so that a retry can be told apart from a different command that reuses this key.
    pub(crate) fn fingerprint(&self, name: &str, body: &[u8]) -> Fingerprint {
        if let Some(digest) = &self.request_digest {
            Fingerprint::of_bytes(name, digest)
        } else if let Some(checksum) = self.event_checksum() {
            Fingerprint::of_value(name, body).with_event(checksum)
        } else if self.is_new || self.is_of_effect() {
            // A node generated this key, and its retries send the same bytes. So the raw body can be hashed
            // without parsing it.
            Fingerprint::of_bytes(name, body)
        } else {
            Fingerprint::of_value(name, body)
        }
    }

    /// Clients may send a key with or without quotation marks. Returns the other form and its hash, or `None` if the
    /// key is known to be unused or belongs to an effect.
    pub(crate) fn other_spelling(&self) -> Option<(String, u128)> {
        if self.is_new || self.is_of_effect() {
            return None;
        }
        let text = idempotency::other_spelling(&self.text)?;
        let hash = hash_key(&text);
        Some((text, hash))
    }

    /// Whether to mark a stored reply as replayed. `stored_by` is the id of the request that stored the reply.
    /// Returns `false` only if that is the id of this request.
    pub(crate) fn replays(&self, stored_by: Option<u64>) -> bool {
        stored_by.is_none() || stored_by != self.request_id
    }
}

impl AggregateMessage {
    /// The idempotency key to look up for this message. For a transaction, returns `None` unless an earlier attempt
    /// may have stored the key at this aggregate.
    pub(crate) fn key(&self) -> Option<&Key> {
        match self {
            Self::Command(command) => Some(&command.key),
            Self::Lend(lend) => lend.own_request().map(|request| &request.key),
            Self::Read(..) | Self::Passivate | Self::Assign(_) => None,
        }
    }

    pub(crate) fn is_erasure(&self) -> bool {
        matches!(self, Self::Command(message) if matches!(message.command, Instruction::Erase))
    }

    pub(crate) fn into_reply(self) -> Option<Reply> {
        match self {
            Self::Command(command) => Some(command.reply),
            Self::Read(reply, _) => Some(reply),
            Self::Lend(_) | Self::Passivate | Self::Assign(_) => None,
        }
    }

    /// Sends a failure to the waiting caller.
    pub(crate) fn fail(self, failure: Failure) {
        match self {
            Self::Command(command) => command.reply.fail(failure),
            Self::Read(reply, _) => reply.fail(failure),
            Self::Lend(lend) => lend.decline(0, failure),
            Self::Passivate | Self::Assign(_) => {}
        }
    }
}
