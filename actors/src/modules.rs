//! Aggregates, views and publications whose code is a JavaScript module.
//!
//! A [`Module`] adapts one version of that code to the interfaces that Rust types have, so the runtime treats
//! both alike. A [`Revision`] is a set of active modules. The code itself runs behind the trait [`Script`].

mod batches;
#[doc(hidden)]
pub mod calls;
mod commands;
pub mod contracts;
mod converter;
mod effects;
mod fences;
mod formers;
mod inboxes;
pub mod manifest;
mod module;
mod names;
mod presentation;
mod readers;
mod replay;
mod request;
mod revision;
mod rules;
mod state;
mod transactions;

pub(crate) use self::commands::trim;
#[doc(hidden)]
pub use self::converter::Converter;
pub(crate) use self::effects::check_targets;
pub use self::fences::{EventFilter, Fences};
pub use self::formers::Formers;
pub(crate) use self::inboxes::InboxCode;
pub(crate) use self::module::Code;
pub use self::module::{Activation, InvalidModule, Module, Writers};
#[doc(hidden)]
pub use self::presentation::TrialPresenter;
pub use self::replay::Replay;
pub use self::request::{Script, ScriptCall, ScriptError};
pub(crate) use self::revision::not_installed;
pub use self::revision::{Conflict, Revision, Revisions, ViewVersion};
pub(crate) use self::rules::Scripted;
pub(crate) use self::transactions::{ModuleTransaction, TransactionCode};
pub use crate::replay::rules::RuleError;
