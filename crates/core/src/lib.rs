//! The domain API, the stored forms of events and states, and their replay. Users get the API from `phalanx-actors`.

#![allow(
    missing_debug_implementations,
    reason = "some items are public only for use by phalanx-actors"
)]

pub mod api;
#[doc(hidden)]
pub mod format;
#[doc(hidden)]
pub mod hidden;
#[doc(hidden)]
pub mod replay;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod views;
