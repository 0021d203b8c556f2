//! Commands, and their typed replies.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::Aggregate;
use phalanx_actors::format::finite;
use phalanx_actors::format::variant::{exact, skipped, variant_fields, variant_name};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Accepted, Answer, EventView, Precondition};
use phalanx_cluster::effects::outcome::Settlement;
use phalanx_http::refusal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::draft::{Draft, amend};
use super::{Client, Error, IdempotencyKey, Positions, Principal, SendError};

/// A command that is sent when it is awaited. Dropping the future does not cancel a command that was already sent.
#[derive(Debug)]
#[must_use = "a command is sent only when it is awaited"]
pub struct SendCommand<'a, A> {
    client: &'a Client,
    draft: Result<(StreamName, Draft), Error>,
    wait: Option<Duration>,
    aggregate: PhantomData<fn() -> A>,
}

impl<'a, A: Aggregate> SendCommand<'a, A> {
    pub(super) fn new(client: &'a Client, id: &str, command: &A::Command) -> Self
    where
        A::Command: Serialize,
    {
        let draft = encode(command).and_then(|(name, body)| {
            let stream = client.api().stream(A::TYPE, id).map_err(Error::new)?;
            Ok((stream, Draft::new(name, body)))
        });
        Self {
            client,
            draft,
            wait: None,
            aggregate: PhantomData,
        }
    }

    /// Sets the sender, which `decide` sees as `Context::principal`. This does not affect permissions.
    pub fn by(self, principal: impl Principal) -> Self {
        self.change(|draft| draft.set_principal(principal.principal()))
    }

    /// Sets the metadata, which is stored with the events, and which `decide` sees as `Context::metadata`. If it breaks
    /// a limit, the command fails with status 400.
    pub fn metadata(
        self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        self.change(|draft| draft.set_metadata(pairs))
    }

    /// Sets the idempotency key, which makes a retry safe: repeating the command with the same key returns the
    /// stored reply. With a key, a transient failure is [`SendError::Unknown`], since an earlier call may be stored.
    pub fn key(self, key: impl Into<IdempotencyKey>) -> Self {
        self.change(|draft| draft.set_key(key.into()))
    }

    /// Like [`key`](Self::key), but a retry is recognised by comparing `request` (the input that the command was
    /// built from) and the command's name. The command's fields, such as a price or a salted hash, may then differ
    /// between attempts. The principal must be the same in every attempt, even if `[auth]` is not configured.
    ///
    /// `request` may contain a password if the key is random: only the key's hash and an HMAC of `request` are
    /// stored.
    pub fn key_for<R: Serialize + ?Sized>(
        self,
        key: impl Into<IdempotencyKey>,
        request: &R,
    ) -> Self {
        self.change(|draft| draft.set_key_for(key.into(), request))
    }

    /// Runs only if the aggregate does not exist yet. Otherwise fails with [`SendError::Conflict`].
    pub fn if_new(self) -> Self {
        self.only_if(Precondition::Absent)
    }

    /// Runs only if the aggregate exists. Otherwise fails with [`SendError::Conflict`].
    pub fn if_exists(self) -> Self {
        self.only_if(Precondition::Exists)
    }

    /// Runs only if the aggregate has exactly this many events. Otherwise fails with [`SendError::Conflict`].
    pub fn if_sequence(self, sequence_number: u64) -> Self {
        self.only_if(match sequence_number {
            0 => Precondition::Absent,
            number => Precondition::AtSequence(number),
        })
    }

    /// Waits up to `timeout` for the command's effects, including transitive ones, but not beyond
    /// `http.request_timeout_ms`. [`Sent::settled`] says whether they have finished.
    pub fn wait(mut self, timeout: Duration) -> Self {
        self.wait = Some(timeout);
        self
    }

    fn only_if(self, precondition: Precondition) -> Self {
        self.change(|draft| {
            draft.request.precondition = precondition;
            Ok(())
        })
    }

    fn change(mut self, change: impl FnOnce(&mut Draft) -> Result<(), Error>) -> Self {
        amend(&mut self.draft, |(_, draft)| change(draft));
        self
    }
}

impl<'a, A: Aggregate> IntoFuture for SendCommand<'a, A>
where
    A::Rejection: DeserializeOwned,
{
    type Output = Result<Sent<A>, SendError<A>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self {
            client,
            draft,
            wait,
            ..
        } = self;
        let has_key = draft.as_ref().is_ok_and(|(_, draft)| draft.has_key());
        Box::pin(async move {
            match submit(client, draft, wait).await {
                Ok((Answer::Accepted(accepted), settlement)) => Ok(Sent::new(accepted, settlement)),
                Ok((refused, _)) => Err(decode_refusal::<A>(refused, has_key)),
                Err(error) => Err(SendError::failed(error.of_write(has_key))),
            }
        })
    }
}

/// The name and body that the command would have over HTTP.
fn encode<C>(command: &C) -> Result<(&'static str, Bytes), Error>
where
    C: Debug + DeserializeOwned + Serialize + 'static,
{
    const UNSENDABLE: &str = "the command cannot be serialized as JSON";
    let name = variant_name(command);
    let name = name.ok_or_else(|| Error::internal(UNSENDABLE, &"it is not an enum"))?;
    let body = finite::check(command).and_then(|()| variant_fields(command, name));
    let body = body.map_err(|error| Error::internal(UNSENDABLE, &error))?;
    if let Ok(copy) = exact::parse_variant(name, body.get().as_bytes()) {
        skipped::check_copy(command, &copy).map_err(|error| Error::internal(UNSENDABLE, &error))?;
    }
    Ok((name, Bytes::copy_from_slice(body.get().as_bytes())))
}

pub(super) async fn submit(
    client: &Client,
    draft: Result<(StreamName, Draft), Error>,
    wait: Option<Duration>,
) -> Result<(Answer, Settlement), Error> {
    let (stream, draft) = draft?;
    let sent = Box::pin(client.api().send(stream, draft.into_command(), wait));
    client.run(sent).await.map_err(Error::new)
}

/// The command's position, plus its effects' positions if their outcome is known.
pub(super) fn positions_of(accepted: &Accepted, settlement: &Settlement) -> Positions {
    let mut positions = Positions::from(accepted.position);
    if let Settlement::Settled(Some(saga)) = settlement {
        for (&shard, &number) in &saga.positions {
            positions.include(Position { shard, number });
        }
    }
    positions
}

/// Converts a refusal into a `SendError`. A rejection that does not decode as `A::Rejection`, for example one from a
/// leader with newer code, becomes an untyped error that keeps the rejection's code.
fn decode_refusal<A: Aggregate>(answer: Answer, has_key: bool) -> SendError<A>
where
    A::Rejection: DeserializeOwned,
{
    let typed = match &answer {
        Answer::Rejected { code, fields, .. } => {
            decode_rejection(&rejection_forms(code, fields)).map(SendError::Rejected)
        }
        Answer::SequenceMismatch {
            current_sequence_number,
        } => Some(SendError::Conflict(*current_sequence_number)),
        _ => None,
    };
    typed.unwrap_or_else(|| SendError::failed(Error::new(refusal(answer)).of_write(has_key)))
}

/// Returns the JSON that a rejection would have as a struct, tuple or unit variant, so that each form can be tried.
pub(super) fn rejection_forms(code: &str, fields: &Map<String, Value>) -> Vec<Value> {
    let variant = |content| Value::Object(Map::from_iter([(code.to_owned(), content)]));
    let mut forms = vec![variant(Value::Object(fields.clone()))];
    forms.extend(fields.get("value").cloned().map(variant));
    forms.push(Value::from(code));
    forms
}

/// Decodes the first of `forms` that deserializes as `R`.
pub(super) fn decode_rejection<R: DeserializeOwned>(forms: &[Value]) -> Option<R> {
    forms.iter().find_map(|form| R::deserialize(form).ok())
}

pub(super) fn decode_event<A: Aggregate>(event: &EventView) -> Result<A::Event, Error> {
    let missing = || Error::unreadable_events(&"the stored reply has no data");
    let data = event.data.as_ref().ok_or_else(missing)?;
    exact::parse_variant(&event.event_type, data.get().as_bytes())
        .map_err(|mismatch| Error::unreadable_events(&mismatch.detail))
}

/// The reply to an accepted command. Pass it to a read with `after(&sent)`, so that the read reflects the command.
#[derive(Debug)]
pub struct Sent<A> {
    accepted: Accepted,
    settled: bool,
    outcome: Option<Outcome>,
    positions: Positions,
    aggregate: PhantomData<fn() -> A>,
}

/// The result of a command's effects, including transitive ones.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The sequence number of the command's aggregate after the last of `events`.
    pub sequence_number: u64,
    /// The types of the events that the effects have stored in the command's own aggregate.
    pub events: Vec<String>,
    /// The distinct rejection codes of the effects.
    pub rejections: Vec<String>,
}

impl<A: Aggregate> Sent<A> {
    fn new(accepted: Accepted, settlement: Settlement) -> Self {
        let positions = positions_of(&accepted, &settlement);
        let (settled, saga) = match settlement {
            Settlement::Unsettled => (false, None),
            Settlement::Settled(saga) => (true, saga),
        };
        let outcome = saga.map(|saga| Outcome {
            sequence_number: saga.sequence_number,
            events: saga.events.into_values().flatten().collect(),
            rejections: saga.rejections,
        });
        Self {
            accepted,
            settled,
            outcome,
            positions,
            aggregate: PhantomData,
        }
    }

    /// The aggregate's id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.accepted.stream.id()
    }

    /// The aggregate's sequence number after the command.
    #[must_use]
    pub fn sequence_number(&self) -> u64 {
        self.accepted.sequence_number
    }

    /// Whether the command created the aggregate.
    #[must_use]
    pub fn created(&self) -> bool {
        self.accepted.created
    }

    /// Whether this is the stored reply of an earlier attempt with the same key.
    #[must_use]
    pub fn replayed(&self) -> bool {
        self.accepted.replayed
    }

    /// The events that the command stored, in order.
    ///
    /// # Errors
    /// When another build wrote the events and this one cannot decode them, or when this is the stored reply to an
    /// earlier HTTP request that did not ask for event data. The command has succeeded in either case.
    pub fn events(&self) -> Result<Vec<A::Event>, Error> {
        self.accepted.events.iter().map(decode_event::<A>).collect()
    }

    /// Whether all effects finished within [`wait`](SendCommand::wait). `false` if `wait` was not called.
    #[must_use]
    pub fn settled(&self) -> bool {
        self.settled
    }

    /// The result of the command's effects. `None` if they have not finished.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref()
    }

    /// The command's position, plus its effects' positions if `outcome` is `Some`.
    #[must_use]
    pub fn positions(&self) -> Positions {
        self.positions.clone()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_domain::Account;
    use serde_json::value::RawValue;

    use super::{EventView, decode_event};

    #[test]
    fn unreadable_events_are_not_reported_as_not_applied() {
        for data in [None, Some(RawValue::from_string("{}".to_owned()).unwrap())] {
            let event = EventView {
                event_type: "FromANewerBuild".into(),
                sequence_number: 1,
                data,
            };
            assert!(decode_event::<Account>(&event).is_err_and(|error| error.may_be_applied()));
        }
    }
}
