//! Handlers for operators: health, the cluster, its backup and standbys, modules and projections.

pub(crate) mod activity;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod module_contract;
pub(crate) mod module_logs;
pub(crate) mod modules;
pub(crate) mod projections;
pub(crate) mod standby;
pub(crate) mod survey;
