//! Erasures, and their replies.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Precondition};
use phalanx_cluster::effects::outcome::Settlement;
use phalanx_http::erasure_refusal;

use super::draft::{Draft, amend};
use super::send::{positions_of, submit};
use super::{Client, Error, Positions, Principal};

/// An erasure that is sent when awaited. It needs no idempotency key, because it is safe to repeat.
///
/// Its errors include `aggregate-not-found`, `erasure-refused` and `sequence-mismatch`.
#[derive(Debug)]
#[must_use = "an aggregate is erased only when this is awaited"]
pub struct Erase<'a> {
    client: &'a Client,
    draft: Result<(StreamName, Draft), Error>,
    wait: Option<Duration>,
}

impl<'a> Erase<'a> {
    pub(super) fn new(client: &'a Client, aggregate_type: &str, id: &str) -> Self {
        let stream = client.api().stream(aggregate_type, id).map_err(Error::new);
        let draft = Draft::new(ERASE_COMMAND, Bytes::from_static(b"{}"));
        Self {
            client,
            draft: stream.map(|stream| (stream, draft)),
            wait: None,
        }
    }

    /// Sets the principal under which the erasure's effects run. This does not affect permissions.
    pub fn by(mut self, principal: impl Principal) -> Self {
        amend(&mut self.draft, |(_, draft)| {
            draft.set_principal(principal.principal())
        });
        self
    }

    /// Sets the [metadata](super::SendCommand::metadata), which the erasure's effects take along.
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        amend(&mut self.draft, |(_, draft)| draft.set_metadata(pairs));
        self
    }

    /// Erases only if the aggregate has exactly this many events.
    pub fn if_sequence(mut self, sequence_number: u64) -> Self {
        if let Ok((_, draft)) = &mut self.draft {
            draft.request.precondition = Precondition::AtSequence(sequence_number);
        }
        self
    }

    /// Waits up to this long for the erasure's effects, such as released claims and further erasures, but not
    /// beyond `http.request_timeout_ms`. [`Erased::settled`] says whether they have finished.
    pub fn wait(mut self, timeout: Duration) -> Self {
        self.wait = Some(timeout);
        self
    }
}

impl<'a> IntoFuture for Erase<'a> {
    type Output = Result<Erased, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match submit(self.client, self.draft, self.wait).await? {
                (Answer::Accepted(accepted), settlement) => Ok(Erased {
                    replayed: accepted.replayed,
                    settled: matches!(settlement, Settlement::Settled(_)),
                    positions: positions_of(&accepted, &settlement),
                }),
                (refused, _) => Err(Error::new(erasure_refusal(refused))),
            }
        })
    }
}

/// The reply to an erasure. Pass it to a read with `after(&erased)`.
#[derive(Debug)]
pub struct Erased {
    replayed: bool,
    settled: bool,
    positions: Positions,
}

impl Erased {
    /// Whether an earlier request had already erased the aggregate.
    #[must_use]
    pub fn replayed(&self) -> bool {
        self.replayed
    }

    /// Whether all effects finished within [`wait`](Erase::wait). `false` if `wait` was not called.
    #[must_use]
    pub fn settled(&self) -> bool {
        self.settled
    }

    /// The position of the erasure, plus the positions of its effects if they finished within the wait.
    #[must_use]
    pub fn positions(&self) -> Positions {
        self.positions.clone()
    }
}
