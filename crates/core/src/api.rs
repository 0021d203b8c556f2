//! The API that domain code uses: aggregates, effects, upcasters, projections, names and requests.

pub mod aggregate;
#[doc(hidden)]
pub mod constraints;
pub mod effects;
pub mod evolution;
pub mod inbox;
pub mod layout;
pub mod metadata;
#[doc(hidden)]
pub mod metrics;
pub mod names;
#[doc(hidden)]
pub mod per_type;
pub mod presentation;
pub mod projection;
pub mod publication;
pub mod request;
pub mod transaction;
pub mod unique;
