//! The log positions that a live query's result reflects. They are comparable across nodes and across view rebuilds.

use std::fmt;

use phalanx_actors::names::Position;
use serde::{Deserialize, Serialize};

/// A position number per shard; missing entries count as 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets(pub(crate) Vec<u64>);

impl Offsets {
    /// The nonzero positions.
    fn positions(&self) -> impl Iterator<Item = Position> {
        let numbers = (0..).zip(self.0.iter().copied());
        numbers.filter_map(|(shard, number)| (number > 0).then_some(Position { shard, number }))
    }

    pub fn covers(&self, other: &Self) -> bool {
        (other.positions()).all(|it| self.0.get(it.shard as usize) >= Some(&it.number))
    }

    pub fn limit_to(&mut self, most: Position) {
        if let Some(number) = self.0.get_mut(most.shard as usize) {
            *number = most.number.min(*number);
        }
    }

    pub fn advance_to(&mut self, other: &Self) {
        self.extend(other.positions());
    }
}

impl Extend<Position> for Offsets {
    fn extend<T: IntoIterator<Item = Position>>(&mut self, positions: T) {
        for Position { shard, number } in positions {
            let shard = shard as usize;
            self.0.resize(self.0.len().max(shard + 1), 0);
            self.0[shard] = number.max(self.0[shard]);
        }
    }
}

impl fmt::Display for Offsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut positions = self.positions();
        match positions.next() {
            Some(first) => write!(f, "{first}")?,
            None => f.write_str("0:0")?,
        }
        positions.try_for_each(|position| write!(f, ",{position}"))
    }
}

/// Lower and upper bounds on the log positions that a result reflects. They differ only if the query joins views whose
/// offsets differ.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LiveCursor {
    /// The result reflects every event up to here.
    pub lower: Offsets,
    /// The result reflects no event after these offsets.
    pub upper: Offsets,
}

impl LiveCursor {
    pub(crate) fn spanning(views: impl IntoIterator<Item = Offsets>) -> Self {
        let mut views = views.into_iter();
        let mut lower = views.next().unwrap_or_default();
        let mut upper = lower.clone();
        for offsets in views {
            upper.advance_to(&offsets);
            for (least, number) in lower.0.iter_mut().zip(offsets.0) {
                *least = number.min(*least);
            }
        }
        Self { lower, upper }
    }
}

impl fmt::Display for LiveCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lower.covers(&self.upper) {
            true => write!(f, "{}", self.lower),
            false => write!(f, "{}/{}", self.lower, self.upper),
        }
    }
}
