//! Row checksums and table digests for the read-model file, so that a flipped bit is detected and
//! never served. SQLite has no checksums of its own.
//!
//! Invariant: a row's checksum, stored with the row, covers all its stored values and the name of
//! its table; the digest of a set of rows does not depend on the order in which they were added and
//! removed.

use phalanx_actors::projection::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::state::error::StoreError;

/// Computes and verifies the row checksums of one stored table.
#[derive(Debug, Clone)]
pub(crate) struct RowChecksums {
    stored_as: String,
    key_at: usize,
    seed: u64,
}

impl RowChecksums {
    pub(crate) fn new(stored_as: &str, key_at: usize) -> Self {
        Self {
            stored_as: stored_as.to_owned(),
            key_at,
            seed: xxh3_64(stored_as.as_bytes()),
        }
    }

    /// The checksum of a row.
    pub(crate) fn of(&self, row: &[Value]) -> u64 {
        sum(self.seed, row)
    }

    /// Like [`Self::of`], but reuses `buffer` to avoid an allocation per row.
    pub(crate) fn of_with(&self, buffer: &mut Vec<u8>, row: &[Value]) -> u64 {
        sum_with(buffer, self.seed, row)
    }

    /// Splits the checksum off a stored row and verifies it.
    pub(crate) fn open(&self, mut row: Vec<Value>) -> Result<(Vec<Value>, u64), StoreError> {
        let sum = row.pop();
        let right = self.of(&row);
        if sum == Some(stored(right)) {
            return Ok((row, right));
        }
        let key = row.get(self.key_at).unwrap_or(&Value::Null);
        Err(self.damaged(&format!(
            "the row with key {key:?} does not match its checksum"
        )))
    }

    pub(crate) fn damaged(&self, what: &str) -> StoreError {
        StoreError::Damaged {
            table: self.stored_as.clone(),
            what: what.to_owned(),
        }
    }
}

/// Converts a checksum for storage, since SQLite's integers are signed.
pub(crate) fn stored(sum: u64) -> Value {
    Value::Integer(sum.cast_signed())
}

/// The checksum of a sequence of values.
pub(crate) fn sum(seed: u64, values: &[Value]) -> u64 {
    sum_with(&mut Vec::with_capacity(512), seed, values)
}

fn sum_with(bytes: &mut Vec<u8>, seed: u64, values: &[Value]) -> u64 {
    bytes.clear();
    for value in values {
        match value {
            Value::Null => bytes.push(0),
            Value::Text(text) => {
                bytes.push(1);
                bytes.extend_from_slice(&text.len().to_le_bytes());
                bytes.extend_from_slice(text.as_bytes());
            }
            Value::Integer(number) => {
                bytes.push(2);
                bytes.extend_from_slice(&number.to_le_bytes());
            }
            Value::Boolean(yes) => bytes.extend_from_slice(&[3, u8::from(*yes)]),
            Value::Time(time) => {
                bytes.push(4);
                bytes.extend_from_slice(&time.as_microsecond().to_le_bytes());
            }
        }
    }
    xxh3_64_with_seed(bytes.as_slice(), seed)
}

/// A row count and the sum of the rows' checksums.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TableDigest {
    pub(crate) rows: u64,
    pub(crate) sum: u64,
}

impl TableDigest {
    /// Adds a row.
    pub(crate) fn add(&mut self, sum: u64) {
        self.rows = self.rows.wrapping_add(1);
        self.sum = self.sum.wrapping_add(sum);
    }

    /// Removes a row.
    pub(crate) fn take(&mut self, sum: u64) {
        self.rows = self.rows.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_differs_anywhere_or_lies_elsewhere_has_another_sum() {
        let sums = RowChecksums::new("b1_t", 0);
        let row: Vec<Value> = vec!["ab".into(), "c".into(), 7_i64.into(), true.into()];
        let with_sum = |mut row: Vec<Value>| {
            row.push(stored(sums.of(&row)));
            row
        };
        assert_eq!(sums.open(with_sum(row.clone())).unwrap().0, row);
        for (at, other) in [
            (0, "a".into()),
            (1, "bc".into()),
            (2, 6_i64.into()),
            (2, true.into()),
            (3, false.into()),
            (3, Value::Null),
            (4, 1_i64.into()),
        ] {
            let mut changed = with_sum(row.clone());
            changed[at] = other;
            let error = sums.open(changed).unwrap_err().to_string();
            assert!(error.contains("b1_t"), "{error}");
        }
        let moved: Vec<Value> = vec!["a".into(), "bc".into(), 7_i64.into(), true.into()];
        assert_ne!(sums.of(&moved), sums.of(&row), "a letter that moved");
        let elsewhere = RowChecksums::new("b2_t", 0);
        assert!(elsewhere.open(with_sum(row)).is_err());
    }
}
