//! A set of a table's columns.
//!
//! Invariant: a set contains every column added to it. If the table has more than 63 columns, the set may also contain
//! columns that were never added.

use crate::api::projection::row::Value;

/// A bit set of column indexes. Indexes from 63 on have no bit of their own: adding one adds all columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Columns(u64);

/// The number of columns that have their own bit in a `Columns` set.
const COLUMN_BITS: usize = 63;

impl Columns {
    /// Every column.
    pub const ALL: Self = Self(u64::MAX);

    /// No column.
    pub const NONE: Self = Self(0);

    /// Whether the set contains the column at this index.
    #[must_use]
    pub fn contains(self, at: usize) -> bool {
        self == Self::ALL || (at < COLUMN_BITS && self.0 >> at & 1 == 1)
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// The columns in which two rows of a table differ.
    #[must_use]
    pub fn differing(one: &[Value], other: &[Value]) -> Self {
        let places = one.iter().zip(other).enumerate();
        let differ = places.filter(|(_, (one, other))| one != other);
        differ.fold(Self::NONE, |columns, (at, _)| match at {
            0..COLUMN_BITS => Self(columns.0 | 1 << at),
            _ => Self::ALL,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_may_be_wider_than_a_set_of_columns() {
        let wide: Vec<Value> = (0..70_i64).map(Value::from).collect();
        let differing = |at: usize| {
            let mut other = wide.clone();
            other[at] = (-1_i64).into();
            Columns::differing(&wide, &other)
        };
        assert!(Columns::differing(&wide, &wide).is_empty());
        let last_of_its_own = differing(62);
        assert!(last_of_its_own.contains(62));
        assert!(!last_of_its_own.contains(61) && !last_of_its_own.contains(66));
        let beyond = differing(66);
        assert!(
            beyond.contains(66) && beyond.contains(0),
            "a high index adds all columns"
        );
    }
}
