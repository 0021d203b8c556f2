//! Reads that another node serves when this one has no replica or no read models.

mod error;
pub mod feed;
pub mod queries;
pub mod streams;
