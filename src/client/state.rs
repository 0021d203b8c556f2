//! Fresh reads of an aggregate's state.

use std::marker::PhantomData;
use std::pin::Pin;

use phalanx_actors::Aggregate;
use phalanx_actors::format::variant::exact;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::StateView;
use phalanx_http::Code;

use super::{Client, Error, Positions};

/// A read of an aggregate's current state from its leader. Awaiting it returns the state, or fails with
/// `aggregate-not-found` or `aggregate-erased`.
#[derive(Debug)]
#[must_use = "a state is read only when this is awaited"]
pub struct ReadState<'a, A> {
    read: Read<'a>,
    aggregate: PhantomData<fn() -> A>,
}

#[derive(Debug)]
struct Read<'a> {
    client: &'a Client,
    stream: Result<StreamName, Error>,
    after: Positions,
    justification: Option<String>,
}

impl<'a, A: Aggregate> ReadState<'a, A> {
    pub(super) fn new(client: &'a Client, id: &str) -> Self {
        let read = Read {
            client,
            stream: client.api().stream(A::TYPE, id).map_err(Error::new),
            after: Positions::default(),
            justification: None,
        };
        Self {
            read,
            aggregate: PhantomData,
        }
    }

    /// Gives a preceding write, usually `&sent`, as the justification for this read.
    pub fn after(mut self, writes: impl Into<Positions>) -> Self {
        self.read.after.include(writes);
        self
    }

    /// Justifies the read with `name`, which must be one of `Aggregate::justifications`. The read counts against
    /// that justification's rate limit.
    pub fn justified(mut self, name: &str) -> Self {
        self.read.justification = Some(name.to_owned());
        self
    }

    /// The state, or `None` if the aggregate does not exist, is erased, or the id is invalid.
    ///
    /// # Errors
    /// When the read has no justification or exceeds its rate limit, or no leader answers.
    pub async fn optional(self) -> Result<Option<A::State>, Error> {
        let absent = [
            Code::AggregateNotFound,
            Code::AggregateErased,
            Code::InvalidId,
        ];
        match self.versioned().await {
            Ok((state, _)) => Ok(Some(state)),
            Err(error) if absent.iter().any(|code| error.is(*code)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The state with its sequence number, for [`if_sequence`](super::SendCommand::if_sequence).
    ///
    /// # Errors
    /// When there is no such aggregate, the read has no justification or exceeds its rate limit, or no leader answers.
    pub async fn versioned(self) -> Result<(A::State, u64), Error> {
        let view = self.read.fetch().await?;
        let state = exact::from_json(view.state.get())
            .map_err(|error| Error::internal("the state cannot be deserialized", &error))?;
        Ok((state, view.sequence_number))
    }
}

impl<'a, A: Aggregate> IntoFuture for ReadState<'a, A> {
    type Output = Result<A::State, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.versioned().await.map(|(state, _)| state) })
    }
}

impl Read<'_> {
    async fn fetch(self) -> Result<StateView, Error> {
        let (client, stream, after) = (self.client, self.stream?, self.after.to_vec());
        let justification = self.justification.as_deref();
        let read = Box::pin(client.api().state(&stream, &after, justification));
        client.run(read).await.map_err(Error::new)
    }
}
