//! Parsers for single values that both the settings rules and the running node need.

pub mod backup_url;
pub mod principal_header;
pub mod public_url;
pub mod roles;
pub mod store_address;
pub mod web_origin;
