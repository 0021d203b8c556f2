//! Parsers for individual setting values. Both the validation of settings and the running node use them.

#[doc(hidden)]
pub mod backup_url;
#[doc(hidden)]
pub mod principal_header;
#[doc(hidden)]
pub mod public_url;
pub mod roles;
#[doc(hidden)]
pub mod store_address;
#[doc(hidden)]
pub mod web_origin;
