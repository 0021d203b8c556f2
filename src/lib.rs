//! Phalanx runs event-sourced aggregates in memory, replicates their events with Raft and serves
//! them over HTTP.
//!
//! ```no_run
//! use phalanx::prelude::*;
//!
//! #[derive(Debug)]
//! struct Seat;
//!
//! #[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
//! struct SeatState { guest: Option<String> }
//!
//! #[derive(Debug, Deserialize, JsonSchema)]
//! enum SeatCommand { Reserve { guest: String } }
//!
//! #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
//! enum SeatEvent { Reserved { guest: String } }
//!
//! #[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
//! enum SeatRejection {
//!     #[error("the seat is taken")]
//!     Taken,
//! }
//!
//! impl Aggregate for Seat {
//!     const TYPE: &'static str = "seat";
//!     const DESCRIPTION: &'static str = "A seat that one guest can reserve.";
//!
//!     type State = SeatState;
//!     type Command = SeatCommand;
//!     type Event = SeatEvent;
//!     type Rejection = SeatRejection;
//!
//!     fn decide(
//!         state: &SeatState,
//!         command: SeatCommand,
//!         _: &Context<'_>,
//!     ) -> Result<Vec<SeatEvent>, SeatRejection> {
//!         match command {
//!             SeatCommand::Reserve { .. } if state.guest.is_some() => Err(SeatRejection::Taken),
//!             SeatCommand::Reserve { guest } => Ok(vec![SeatEvent::Reserved { guest }]),
//!         }
//!     }
//!
//!     fn evolve(state: &mut SeatState, event: &SeatEvent) {
//!         match event {
//!             SeatEvent::Reserved { guest } => state.guest = Some(guest.clone()),
//!         }
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     phalanx::cli::run(std::env::args_os(), || Node::builder().aggregate::<Seat>())
//! }
//! ```
//!
//! `cargo run -- serve` starts this node, and it takes commands:
//!
//! ```sh
//! curl --json '{"guest": "ada"}' http://127.0.0.1:8080/v1/aggregates/seat/12a/commands/Reserve
//! ```
//!
//! `phalanx new NAME` writes a project to start from. The [`prelude`] has what such a project
//! imports, and [`testkit`] a node for its HTTP tests. The domain API is the `phalanx-actors`
//! crate, which compiles without RocksDB.

pub mod cli;
pub mod client;
mod facade;
pub mod node;
pub mod testkit;
#[doc(hidden)]
pub mod verify;

pub use axum;
pub use phalanx_actors::{jiff, schemars};
#[doc(inline)]
pub use phalanx_domain as domain;
#[doc(inline)]
pub use phalanx_http::Caller;

pub use crate::client::Client;
pub use crate::facade::*;

/// Everything needed to write, test and serve aggregates and projections: the
/// [prelude of `phalanx-actors`](phalanx_actors::prelude), and the node.
pub mod prelude {
    #[doc(no_inline)]
    pub use phalanx_actors::prelude::*;

    #[doc(no_inline)]
    pub use crate::{
        Caller,
        client::Client,
        node::{Node, NodeBuilder},
        settings::Settings,
        testkit::TestNode,
    };
}

/// Includes a page of the manual, so that its examples are compiled as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/rust/views.md")]
mod projections_page {}

#[cfg(doctest)]
#[doc = include_str!("../docs/rust/client.md")]
mod client_page {}

#[cfg(doctest)]
#[doc = include_str!("../docs/rust/effects.md")]
mod saga {}

#[cfg(doctest)]
#[doc = include_str!("../docs/rust/calls.md")]
mod calls_page {}

#[cfg(doctest)]
#[doc = include_str!("../docs/outbox.md")]
mod public_events {}

#[cfg(doctest)]
#[doc = include_str!("../docs/rust/erasure.md")]
mod personal_data {}

#[cfg(doctest)]
#[doc = include_str!("../docs/inbox.md")]
mod incoming_events {}

#[cfg(doctest)]
#[doc = include_str!("../docs/sources/decoding.md")]
mod raw_records {}

#[cfg(doctest)]
#[doc = include_str!("../docs/rust/transactions.md")]
mod transactions {}

#[cfg(doctest)]
#[doc = include_str!("../docs/applications.md")]
mod applications {}
