//! Typed calls to the services of leaders and members.
//!
//! Each call holds a [`Reply`] that names its result type. The service encodes the result through it and the caller
//! decodes by it, so they cannot disagree on that type. A call may run more than once, so it must be safe to repeat.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::codec;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_net::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Router;
use crate::protocol::leader_calls::LeaderCall;

/// The wire format of a call or a reply.
pub trait Codec {
    fn encode(message: &impl Serialize) -> Result<Bytes, Failure>;
    fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, Failure>;
}

#[derive(Debug, PartialEq, Eq)]
pub struct Bincode;

impl Codec for Bincode {
    fn encode(message: &impl Serialize) -> Result<Bytes, Failure> {
        Ok(codec::to_bytes(message).map_err(internal)?.into())
    }

    fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, Failure> {
        codec::from_bytes(message).map_err(internal)
    }
}

#[derive(Debug)]
pub struct Json;

impl Codec for Json {
    fn encode(message: &impl Serialize) -> Result<Bytes, Failure> {
        Ok(serde_json::to_vec(message).map_err(internal)?.into())
    }

    fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, Failure> {
        serde_json::from_slice(message).map_err(internal)
    }
}

/// The calls that a [`LeaderService`](super::LeaderService) answers.
pub trait ServiceCall: Serialize + DeserializeOwned {
    /// The service's name on the wire.
    const SERVICE: &'static str;
    type Codec: Codec;

    fn decode(request: &[u8]) -> Result<Self, Failure> {
        Self::Codec::decode(request)
    }

    /// Whether this is an operator's change. If a leader gets it and does not answer, it fails with
    /// [`FailureKind::OutcomeUnknown`] instead of [`FailureKind::NoLeader`].
    fn is_change(&self) -> bool {
        false
    }
}

/// An encoded call, without its shard.
#[derive(Clone)]
struct Encoded {
    service: &'static str,
    request: Result<Bytes, Failure>,
    is_change: bool,
}

impl Encoded {
    fn of<S: ServiceCall>(call: &S) -> Self {
        Self {
            service: S::SERVICE,
            request: S::Codec::encode(call),
            is_change: call.is_change(),
        }
    }
}

/// A marker field that declares that a call is answered by a `T`. In bincode it takes no bytes. In a call that is sent
/// as JSON, mark the field `#[serde(skip)]`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply<T, C = Bincode>(PhantomData<(T, C)>);

impl<T, C> Default for Reply<T, C> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Serialize, C: Codec> Reply<T, C> {
    pub fn with(self, value: T) -> Result<Bytes, Failure> {
        C::encode(&value)
    }
}

/// The future of an encoded reply.
pub type Replying<'a> = BoxFuture<'a, Result<Bytes, Failure>>;

/// The future of a decoded reply. The call is sent when this is first polled.
#[must_use]
pub struct Asking<T>(Replying<'static>, fn(&[u8]) -> Result<T, Failure>);

impl<T> Future for Asking<T> {
    type Output = Result<T, Failure>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx).map(|reply| (self.1)(&reply?))
    }
}

/// The time limit of [`Router::ask_all`]'s calls, which may start at different times.
#[derive(Debug, Clone, Copy)]
pub enum Limit {
    Each(Duration),
    Until(Instant),
}

impl Router {
    /// Calls the shard's leader. Fails with [`FailureKind::NoLeader`] if none answers in time.
    #[doc(hidden)]
    pub fn ask<S: ServiceCall, T: DeserializeOwned, C: Codec>(
        &self,
        shard: ShardId,
        call: impl FnOnce(Reply<T, C>) -> S,
        within: Duration,
    ) -> Asking<T> {
        let call = Encoded::of(&call(Reply::default()));
        let reply = self.call(None, shard, call, Limit::Each(within));
        Asking(reply, C::decode)
    }

    /// Prepares the same call to every shard's leader, and returns the futures in shard order. The caller decides
    /// how many run at once, and how to handle failures.
    #[doc(hidden)]
    pub fn ask_all<S: ServiceCall, T: DeserializeOwned, C: Codec>(
        &self,
        call: impl FnOnce(Reply<T, C>) -> S,
        limit: Limit,
    ) -> Vec<Asking<T>> {
        let call = Encoded::of(&call(Reply::default()));
        let mut calls = Vec::new();
        for shard in 0..self.shards() {
            let reply = self.call(None, shard, call.clone(), limit);
            calls.push(Asking(reply, C::decode));
        }
        calls
    }

    /// Calls one member about a shard, once. Fails with [`FailureKind::NotReady`] if it does not answer in time.
    #[doc(hidden)]
    pub fn ask_member<S: ServiceCall, T: DeserializeOwned, C: Codec>(
        &self,
        node: NodeId,
        shard: ShardId,
        call: impl FnOnce(Reply<T, C>) -> S,
        within: Duration,
    ) -> Asking<T> {
        let call = Encoded::of(&call(Reply::default()));
        let reply = self.call(Some(node), shard, call, Limit::Each(within));
        Asking(reply, C::decode)
    }

    /// Not generic, so that routing and retries are compiled once.
    fn call(
        &self,
        member: Option<NodeId>,
        shard: ShardId,
        encoded: Encoded,
        limit: Limit,
    ) -> Replying<'static> {
        let router = self.clone();
        Box::pin(async move {
            let call = LeaderCall {
                shard,
                service: encoded.service.to_owned(),
                request: encoded.request?,
            };
            let within = match limit {
                Limit::Each(within) => within,
                Limit::Until(deadline) => deadline.saturating_duration_since(Instant::now()),
            };
            match member {
                Some(node) => router.call_member(node, call, within).await,
                None => router.call_leader(call, within, encoded.is_change).await,
            }
        })
    }
}

pub fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}
