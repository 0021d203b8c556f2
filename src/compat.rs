//! Aliases for public items of earlier releases that have since been moved or renamed.
//!
//! The modules here mirror the module tree of those releases. Each public module that still exists re-exports
//! its aliases from here with `#[doc(hidden)]`. Nothing else in the crate may use these names.

#![allow(
    missing_docs,
    reason = "aliases are documented under their current names"
)]

pub use crate::cli::bench;

pub(crate) mod cluster {
    pub use phalanx_base::settings::values::roles;
    pub use phalanx_cluster::remote::streams;
    pub use phalanx_net::rpc::{peers, transport};
    pub use phalanx_net::{NodeId, handshake, metrics, tls};

    pub mod feed {
        pub use phalanx_cluster::remote::feed::*;
        pub use phalanx_cluster::remote::feed::{LocalReplicas as Copies, ReplicaState as Copy};
    }

    pub mod leaders {
        pub use phalanx_net::leader_cache::*;
        pub use phalanx_net::leader_cache::{LeaderCache as Leaders, LeaderInfo as Known};
    }

    pub mod members {
        pub use phalanx_cluster::membership::members::InitialMember as Founder;
        pub use phalanx_cluster::membership::members::*;
        pub use phalanx_net::status::MembershipStatus as Standing;
    }

    pub mod placement {
        pub use phalanx_cluster::membership::placement::*;
        pub use phalanx_cluster::membership::placement::{
            MAX_CONCURRENT_MOVES as MOVES_AT_ONCE, ReplicaSet as Copies,
        };
    }

    pub mod queries {
        pub use phalanx_cluster::remote::queries::*;
        pub use phalanx_cluster::remote::queries::{QueryHandler as Desk, QueryTarget as Whom};
    }

    pub mod roster {
        pub use phalanx_cluster::membership::cache::*;
        pub use phalanx_cluster::membership::cache::{
            MembershipCache as Roster, MembershipSnapshot as Heard,
        };
        pub use phalanx_net::handshake::peer_addresses::{
            PeerAddress as Contact, PeerAddresses as Contacts,
        };
    }

    pub mod router {
        pub use phalanx_cluster::dispatch::Receiver;
        pub use phalanx_cluster::routing::*;
    }

    pub mod status {
        pub use phalanx_net::status::*;
        pub use phalanx_net::status::{
            MembershipChangeOutcome as Reshaped, UndrainedShard as Kept,
        };
    }

    pub mod steward {
        pub use phalanx_cluster::manager::ClusterManager as Steward;
        pub use phalanx_cluster::manager::*;
    }

    pub mod wire {
        pub use phalanx_cluster::protocol::*;
        pub use phalanx_cluster::protocol::{
            QueryRequest as QueryQuestion, QueryResponse as QueryAnswer,
            RecordsRequest as RecordsQuestion, RecordsResponse as RecordsAnswer,
            ReplicasRequest as CopiesQuestion, ReplicasResponse as CopiesAnswer, Request as Asked,
            RequestHeader as Heading, RequestRef as Question, Response as Said,
            StreamRequest as StreamQuestion,
        };
        pub use phalanx_net::leader_cache::LeaderHint as Led;
    }
}

pub(crate) mod http {
    pub use phalanx_base::settings::PublicUrl;
}

pub(crate) mod journal {
    pub use phalanx_journal::RetainedState as Kept;
}

pub(crate) mod node {
    pub(crate) mod core {
        pub use crate::node::core::CoreDeps as Ground;
    }
}

pub(crate) mod projection {
    pub use phalanx_projection::{
        ChangeNotification as Told, ChangeSubscription as Follower,
        ProjectionDeps as ProjectionGround, StoreRole as Part, StoreStatus as Stand,
    };
}

pub(crate) mod replication {
    pub use phalanx_replication::group::service;
    pub use phalanx_replication::storage::{fence, log_store, responder, state_machine, types};

    pub mod heartbeat {
        pub use phalanx_replication::group::heartbeat::send_heartbeats as beat;
        pub use phalanx_replication::group::heartbeat::*;
    }

    pub mod pace {
        pub use phalanx_replication::network::follower_batching::FollowerBatching as Pace;
        pub use phalanx_replication::network::follower_batching::*;
    }

    pub mod seat {
        pub use phalanx_replication::group::handle::GroupHandle as Seat;
        pub use phalanx_replication::group::handle::*;
    }
}

#[doc(hidden)]
impl crate::node::Node {
    #[must_use]
    pub fn steward(&self) -> &std::sync::Arc<phalanx_cluster::manager::ClusterManager> {
        self.manager()
    }
}
