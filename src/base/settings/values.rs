//! Parsers for single values that both the settings rules and the running node need.

pub(crate) mod backup_url;
pub(crate) mod principal_header;
pub(crate) mod public_url;
pub mod roles;
pub(crate) mod store_address;
pub(crate) mod web_origin;
