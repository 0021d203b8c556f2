//! The stored form of keys and rows, and the trait that a disk implements.

pub(super) mod disk;
pub(super) mod effect_rows;
pub(super) mod entries;
pub(super) mod erasure_rows;
pub(super) mod mark;
pub(super) mod rows;
pub(super) mod run;
pub(super) mod types;
