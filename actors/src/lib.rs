//! The domain API of Phalanx: aggregates, projections and their test kit.
//!
//! An aggregate is two pure functions: `decide` turns a command into events or a rejection, and
//! `evolve` applies an event to the state.
//!
//! ```
//! use phalanx_actors::prelude::*;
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
//! testkit::given::<Seat>([])
//!     .when(SeatCommand::Reserve { guest: "ada".into() })
//!     .then([SeatEvent::Reserved { guest: "ada".into() }])
//!     .when(SeatCommand::Reserve { guest: "grace".into() })
//!     .then_rejected(SeatRejection::Taken);
//! ```
//!
//! This crate has no HTTP, storage or consensus code, so domain tests compile without RocksDB. The
//! `phalanx` crate serves the same types over HTTP. Start at the [`prelude`].

#[cfg(panic = "abort")]
compile_error!("a panic of one aggregate must not end the node: build with panic = \"unwind\"");

#[doc(hidden)]
pub mod modules;
#[doc(hidden)]
pub mod runtime;
pub mod testkit;

use phalanx_core::api;
#[doc(hidden)]
pub use phalanx_core::{declare_metrics, format, hidden, replay, text, views};

pub use crate::api::aggregate::{Aggregate, Context, Justification};
pub use crate::api::metadata::Metadata;
pub use crate::api::{
    effects, evolution, inbox, names, presentation, projection, publication, transaction, unique,
};
#[doc(hidden)]
pub use crate::api::{layout, metadata, request};
#[doc(hidden)]
pub use crate::runtime::model::CommandModel;
pub use {jiff, schemars};

/// Everything needed to write and test aggregates and projections.
///
/// `jiff` and `schemars` are the versions that Phalanx uses, so do not add them to `Cargo.toml`:
/// `#[derive(JsonSchema)]` works wherever this prelude is imported. `serde` and `thiserror` must be
/// direct dependencies, because their derives name the crate itself.
///
/// In a JSON Schema, `Timestamp` is a string of the format `date-time`:
///
/// ```
/// use phalanx_actors::prelude::*;
///
/// #[derive(Serialize, Deserialize, JsonSchema)]
/// struct Booking {
///     starts_at: Timestamp,
/// }
/// ```
pub mod prelude {
    #[doc(no_inline)]
    pub use {
        jiff::{self, Timestamp},
        schemars::{self, JsonSchema},
        serde::{Deserialize, Serialize},
    };

    pub use crate::format::record::StoredEvent;
    #[doc(no_inline)]
    pub use crate::{
        Aggregate, Context, Justification,
        effects::{Attempt, Call, CallError, Effects},
        evolution::{self, Retired, Upcast, Upcasters},
        inbox::{self, Inbox},
        presentation::Presenter,
        projection::{
            self, EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
        },
        publication::{Mappings, Publication},
        testkit,
        transaction::{Abort, Participants, Transaction, Tx},
        unique::Unique,
    };
}
