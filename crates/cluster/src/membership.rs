//! The members of the cluster and the placement of replicas on them.

pub mod advice;
pub mod cache;
pub mod members;
pub mod placement;
pub mod refusal;
