//! The members of the cluster and the placement of replicas on them.

pub(crate) mod advice;
pub mod cache;
pub mod members;
pub mod placement;
pub(crate) mod refusal;
