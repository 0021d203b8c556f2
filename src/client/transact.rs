//! Transactions, and their typed replies and rejections.

use std::marker::PhantomData;
use std::pin::Pin;

use axum::response::{IntoResponse, Response};
use phalanx_actors::Aggregate;
use phalanx_actors::format::finite;
use phalanx_actors::format::variant::{exact, skipped};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Accepted, Answer};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_actors::transaction::Transaction;
use phalanx_http::transaction_refusal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::draft::{Draft, amend};
use super::send::{decode_event, decode_rejection, rejection_forms};
use super::{Client, Error, IdempotencyKey, Positions, Principal};

/// A transaction that is sent when it is awaited. Dropping the future does not cancel a transaction that was
/// already sent.
#[derive(Debug)]
#[must_use = "a transaction is sent only when it is awaited"]
pub struct SendTransaction<'a, T> {
    client: &'a Client,
    draft: Result<Draft, Error>,
    transaction: PhantomData<fn() -> T>,
}

fn encode<T: Transaction + Serialize>(transaction: &T) -> Result<Vec<u8>, Error> {
    const UNSENDABLE: &str = "the transaction cannot be serialized as JSON";
    let body = finite::check(transaction).and_then(|()| serde_json::to_vec(transaction));
    let body = body.map_err(|error| Error::internal(UNSENDABLE, &error))?;
    if let Ok(copy) = exact::parse_object(&body) {
        skipped::check_copy(transaction, &copy)
            .map_err(|error| Error::internal(UNSENDABLE, &error))?;
    }
    Ok(body)
}

impl<'a, T: Transaction> SendTransaction<'a, T> {
    pub(super) fn new(client: &'a Client, transaction: &T) -> Self
    where
        T: Serialize,
    {
        let draft = encode(transaction).map(|body| Draft::new(T::NAME, body.into()));
        Self {
            client,
            draft,
            transaction: PhantomData,
        }
    }

    /// Sets the sender, which the transaction and its participants see as their principal. This does not affect
    /// permissions.
    pub fn by(mut self, principal: impl Principal) -> Self {
        amend(&mut self.draft, |it| {
            it.set_principal(principal.principal())
        });
        self
    }

    /// Sets the [metadata](super::SendCommand::metadata) of the transaction and of its commands.
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        amend(&mut self.draft, |it| it.set_metadata(pairs));
        self
    }

    /// Sets the idempotency key, which makes a retry safe: repeating the transaction with the same key returns the
    /// stored reply. The key is stored with the transaction's first participant.
    pub fn key(mut self, key: impl Into<IdempotencyKey>) -> Self {
        amend(&mut self.draft, |it| it.set_key(key.into()));
        self
    }

    /// Like [`key`](Self::key), but a retry is recognised by the caller's `request` and the transaction's name, as
    /// [for a command](super::SendCommand::key_for). The transaction's fields may then differ between attempts, but
    /// its first participant, which stores the key, must stay the same.
    pub fn key_for<R: Serialize + ?Sized>(
        mut self,
        key: impl Into<IdempotencyKey>,
        request: &R,
    ) -> Self {
        amend(&mut self.draft, |it| it.set_key_for(key.into(), request));
        self
    }
}

impl<'a, T: Transaction> IntoFuture for SendTransaction<'a, T>
where
    T::Rejection: DeserializeOwned,
{
    type Output = Result<Transacted, TransactError<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, draft, .. } = self;
        let has_key = draft.as_ref().is_ok_and(Draft::has_key);
        Box::pin(async move {
            match submit(client, draft).await {
                Ok(TransactionAnswer::Accepted {
                    position,
                    replayed,
                    results,
                }) => Ok(Transacted {
                    position,
                    replayed,
                    results,
                }),
                Ok(refused) => Err(decode_refusal::<T>(refused, has_key)),
                Err(error) => Err(TransactError::failed(error.of_write(has_key))),
            }
        })
    }
}

async fn submit(client: &Client, draft: Result<Draft, Error>) -> Result<TransactionAnswer, Error> {
    let sent = Box::pin(client.api().transact(draft?.into_transaction()));
    client.run(sent).await.map_err(Error::new)
}

/// Converts a refusal into a `TransactError`. If the transaction's own rejection does not decode as `T::Rejection`,
/// for example because the leader has newer code, it becomes an untyped error that keeps the rejection's code.
fn decode_refusal<T: Transaction>(answer: TransactionAnswer, has_key: bool) -> TransactError<T>
where
    T::Rejection: DeserializeOwned,
{
    let rejected = match &answer {
        TransactionAnswer::Aborted {
            item,
            answer: Answer::Rejected { code, fields, .. },
        } => Some((item.clone(), rejection_forms(code, fields))),
        _ => None,
    };
    let error = Error::new(transaction_refusal(answer)).of_write(has_key);
    match rejected {
        Some((Some((index, stream)), forms)) => TransactError::Participant(ParticipantRejection {
            index,
            stream,
            forms,
            error,
        }),
        Some((None, forms)) => match decode_rejection(&forms) {
            Some(rejection) => TransactError::Rejected(rejection),
            None => TransactError::failed(error),
        },
        None => TransactError::failed(error),
    }
}

/// The reply to an accepted transaction. Pass it to a read with `after(&transacted)`.
#[derive(Debug)]
pub struct Transacted {
    position: Position,
    replayed: bool,
    /// One result for each command of the transaction, in order.
    results: Vec<Accepted>,
}

impl Transacted {
    /// Whether this is the stored reply of an earlier attempt with the same key.
    #[must_use]
    pub fn replayed(&self) -> bool {
        self.replayed
    }

    /// The sequence number of the aggregate `id` after the transaction, or `None` if the transaction sent it no
    /// command.
    #[must_use]
    pub fn sequence_number<A: Aggregate>(&self, id: &str) -> Option<u64> {
        let results = self.results_of(A::TYPE, id);
        results.iter().map(|result| result.sequence_number).max()
    }

    /// The events that the transaction stored in a participant, in order.
    ///
    /// # Errors
    /// When another build wrote the events and this one cannot decode them, or when they were too large for the
    /// leader to include in a forwarded reply. The transaction has succeeded in either case.
    pub fn events<A: Aggregate>(&self, id: &str) -> Result<Vec<A::Event>, Error> {
        let mut events = Vec::new();
        for result in self.results_of(A::TYPE, id) {
            for event in result.events.iter() {
                events.push(decode_event::<A>(event)?);
            }
        }
        Ok(events)
    }

    /// The position that covers all the transaction's events.
    #[must_use]
    pub fn positions(&self) -> Positions {
        self.position.into()
    }

    fn results_of(&self, aggregate_type: &str, id: &str) -> Vec<&Accepted> {
        let is_its =
            |it: &&Accepted| it.stream.id() == id && it.stream.aggregate_type() == aggregate_type;
        self.results.iter().filter(is_its).collect()
    }
}

/// Why a transaction was not accepted. `?` turns it into an [`Error`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactError<T: Transaction> {
    /// The transaction's own rules rejected it.
    #[error("{0}")]
    Rejected(T::Rejection),
    /// A participant rejected one of its commands.
    #[error(transparent)]
    Participant(ParticipantRejection),
    /// The transaction failed, and this call stored nothing.
    #[error(transparent)]
    NotApplied(Error),
    /// The outcome is unknown: either all of the transaction was stored, or none of it. Retry with the same
    /// idempotency key to find out.
    #[error(transparent)]
    Unknown(Error),
}

impl<T: Transaction> TransactError<T> {
    fn failed(error: Error) -> Self {
        if error.may_be_applied() {
            Self::Unknown(error)
        } else {
            Self::NotApplied(error)
        }
    }
}

impl<T: Transaction> From<TransactError<T>> for Error {
    fn from(error: TransactError<T>) -> Self {
        match error {
            TransactError::Rejected(rejection) => Self::rejected(&rejection),
            TransactError::Participant(rejected) => rejected.error,
            TransactError::NotApplied(error) | TransactError::Unknown(error) => error,
        }
    }
}

impl<T: Transaction> IntoResponse for TransactError<T> {
    fn into_response(self) -> Response {
        Error::from(self).into_response()
    }
}

/// A participant's rejection of a command that a transaction sent it.
#[derive(Debug, thiserror::Error)]
#[error("{stream}: {error}")]
pub struct ParticipantRejection {
    index: usize,
    stream: StreamName,
    forms: Vec<Value>,
    error: Error,
}

impl ParticipantRejection {
    /// The rejected command's zero-based index in the transaction.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// The participant's type.
    #[must_use]
    pub fn aggregate_type(&self) -> &str {
        self.stream.aggregate_type()
    }

    /// The participant's id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.stream.id()
    }

    /// The typed rejection. `None` if the participant is not an `A`, or the rejection cannot be decoded.
    #[must_use]
    pub fn rejection<A: Aggregate>(&self) -> Option<A::Rejection>
    where
        A::Rejection: DeserializeOwned,
    {
        if self.aggregate_type() != A::TYPE {
            return None;
        }
        decode_rejection(&self.forms)
    }
}
