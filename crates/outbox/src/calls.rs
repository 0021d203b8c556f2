//! The outbox's requests to a shard's leader, encoded as JSON. Each is safe to repeat.

use std::collections::BTreeMap;

use phalanx_actors::names::ShardId;
use phalanx_answers::subscriptions::DeliveryStatus;
use phalanx_cluster::routing::calls::{self, Json, ServiceCall};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::error::Refusal;
use super::model::{Assignment, Definition, Parked, Start};

pub(super) type Reply<T> = calls::Reply<Result<T, Refusal>, Json>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// All subscription definitions, or only the named one. Served by the registry shard.
    Definitions {
        name: Option<String>,
        #[serde(skip)]
        reply: Reply<BTreeMap<String, Definition>>,
    },
    /// Changes a subscription's definition in the registry shard. Returns whether the subscription is new.
    Change {
        name: String,
        change: Change,
        #[serde(skip)]
        reply: Reply<bool>,
    },
    /// Copies the subscription definitions, as of `revision`, to a shard.
    Assign {
        revision: u64,
        assignments: BTreeMap<String, Assignment>,
        #[serde(skip)]
        reply: Reply<()>,
    },
    /// The last position that may have been acknowledged to a client.
    Head(#[serde(skip)] Reply<u64>),
    /// Each subscription's [`DeliveryStatus`] by name.
    Status(#[serde(skip)] Reply<BTreeMap<String, DeliveryStatus>>),
    /// Waits up to `wait_ms` for a message that can be pulled. Returns the time at which the message became
    /// ready, in microseconds, or `None` if there is no message.
    Ready {
        name: String,
        wait_ms: u64,
        #[serde(skip)]
        reply: Reply<Option<i64>>,
    },
    /// Leases a [`Batch`], if there is one. If the response is lost, the batch is redelivered.
    Lease {
        name: String,
        limit: usize,
        lease_ms: u64,
        #[serde(skip)]
        reply: Reply<Option<Batch>>,
    },
    Acknowledge {
        name: String,
        ack: Ack,
        #[serde(skip)]
        reply: Reply<()>,
    },
    /// Renews a lease; returns its duration in milliseconds.
    Extend {
        name: String,
        lease: u64,
        #[serde(skip)]
        reply: Reply<u64>,
    },
    /// Releases a batch that no consumer received.
    Release {
        name: String,
        lease: u64,
        #[serde(skip)]
        reply: Reply<()>,
    },
    /// Lists dead letters.
    Letters {
        name: String,
        #[serde(skip)]
        reply: Reply<Vec<Parked>>,
    },
    /// Starts the retry of a dead letter, and returns it.
    Retry {
        name: String,
        id: String,
        skips: bool,
        #[serde(skip)]
        reply: Reply<Parked>,
    },
    /// Stores every checkpoint that has moved.
    Save(#[serde(skip)] Reply<()>),
    /// Removes erased aggregates' data from the shard's subscriptions.
    PreparePurge(#[serde(skip)] Reply<()>),
}

impl ServiceCall for Request {
    const SERVICE: &str = "outbox";
    type Codec = Json;

    fn is_change(&self) -> bool {
        matches!(self, Self::Change { .. } | Self::Retry { .. })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Create(Definition),
    Delete,
    /// Pauses the subscription, with this reason.
    Pause(String),
    Resume,
    Seek(Vec<(ShardId, Start)>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ack {
    pub(super) lease: u64,
    /// A random id that stays the same when this call is retried. It lets the leader accept such a retry,
    /// but refuse a client that acknowledges the same lease twice.
    pub(super) request_id: u64,
    /// The ids of events that the consumer cannot handle.
    pub(super) refused: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) lease: u64,
    /// An array of CloudEvents.
    pub(super) events: Box<RawValue>,
}

#[cfg(test)]
mod tests {
    use phalanx_answers::subscriptions::BreakerState;
    use serde::de::DeserializeOwned;

    use super::*;

    #[track_caller]
    fn pinned<T: Serialize + DeserializeOwned>(json: &str) {
        let message: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), json);
    }

    #[test]
    fn calls_keep_their_bytes() {
        for call in [
            r#"{"Definitions":{"name":"s"}}"#,
            r#"{"Change":{"name":"s","change":{"Create":{"id":1,"publication":"p","sink":"k","paused":null,"starts":[]}}}}"#,
            r#"{"Assign":{"revision":1,"assignments":{"s":{"id":2,"publication":"p","sink":null,"is_paused":true,"start":{"id":3,"after":4}}}}}"#,
            r#"{"Ready":{"name":"s","wait_ms":1}}"#,
            r#"{"Lease":{"name":"s","limit":1,"lease_ms":2}}"#,
            r#"{"Acknowledge":{"name":"s","ack":{"lease":1,"request_id":2,"refused":["e"]}}}"#,
            r#"{"Extend":{"name":"s","lease":1}}"#,
            r#"{"Release":{"name":"s","lease":1}}"#,
            r#"{"Letters":{"name":"s"}}"#,
            r#"{"Retry":{"name":"s","id":"e","skips":true}}"#,
        ] {
            pinned::<Request>(call);
        }
        pinned::<Vec<Request>>(r#"["Head","Status","Save","PreparePurge"]"#);
        pinned::<Vec<Change>>(
            r#"["Delete",{"Pause":"r"},"Resume",{"Seek":[[1,{"id":2,"after":3}]]}]"#,
        );
    }

    #[test]
    fn replies_keep_their_bytes() {
        assert_eq!(Reply::default().with(Ok(())).unwrap(), r#"{"Ok":null}"#);
        pinned::<Batch>(r#"{"lease":1,"events":[{"id":"e"}]}"#);
        pinned::<Vec<BreakerState>>(r#"["closed","half_open","open"]"#);
        pinned::<DeliveryStatus>(
            r#"{"lag":{"events":1,"seconds":0.5},"parked":2,"breaker":"open","last_error":"r"}"#,
        );
        pinned::<Parked>(concat!(
            r#"{"id":"e","aggregate_type":"a","aggregate_id":"b","sequence_number":1,"event_type":"t","#,
            r#""attempts":2,"reason":"r","parked_at":"2026-01-02T03:04:05Z","is_retrying":true,"#,
            r#""is_provisional":false,"position":3,"resume_at":[1,0],"skip_to":[2,0]}"#,
        ));
        pinned::<Vec<Refusal>>(concat!(
            r#"["UnknownSubscription",{"UnknownPublication":["p"]},{"UnknownSink":["k"]},"#,
            r#""UnknownLetter","Exists",{"TooMany":1},"NotPulled","Retrying","StaleToken","#,
            r#"{"UnknownPosition":[1,2]},"UnknownRefusedId"]"#,
        ));
    }
}
