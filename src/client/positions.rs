//! The writes that a read must reflect.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use phalanx_actors::Aggregate;
use phalanx_actors::names::{InvalidPosition, Position, ShardId};

use super::{Erased, Sent, Transacted};

/// The writes that a read must reflect: the last position in each shard.
///
/// Its text form, such as `0:86,3:12`, can be passed as `after` in a later HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Positions(BTreeMap<ShardId, u64>);

impl Positions {
    /// Merges `other` into these positions, keeping the later position in each shard.
    pub fn include(&mut self, other: impl Into<Self>) {
        let other: Self = other.into();
        for (shard, number) in other.0 {
            let last = self.0.entry(shard).or_default();
            *last = number.max(*last);
        }
    }

    pub(super) fn to_vec(&self) -> Vec<Position> {
        let position = |(&shard, &number): (&ShardId, &u64)| Position { shard, number };
        self.0.iter().map(position).collect()
    }
}

impl From<Position> for Positions {
    fn from(position: Position) -> Self {
        Self(BTreeMap::from([(position.shard, position.number)]))
    }
}

impl From<&Self> for Positions {
    fn from(positions: &Self) -> Self {
        positions.clone()
    }
}

impl<A: Aggregate> From<&Sent<A>> for Positions {
    fn from(sent: &Sent<A>) -> Self {
        sent.positions()
    }
}

impl From<&Erased> for Positions {
    fn from(erased: &Erased) -> Self {
        erased.positions()
    }
}

impl From<&Transacted> for Positions {
    fn from(transacted: &Transacted) -> Self {
        transacted.positions()
    }
}

impl<T: Into<Self>> From<Option<T>> for Positions {
    fn from(positions: Option<T>) -> Self {
        positions.map(T::into).unwrap_or_default()
    }
}

impl fmt::Display for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = self.to_vec().iter().map(Position::to_string).collect();
        f.write_str(&texts.join(","))
    }
}

impl FromStr for Positions {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let mut positions = Self::default();
        for part in text.split_terminator(',') {
            positions.include(part.trim().parse::<Position>()?);
        }
        Ok(positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_position_of_each_shard_is_kept() {
        let positions: Positions = "3:12,0:86, 3:7".parse().unwrap();
        assert_eq!(positions.to_string(), "0:86,3:12");
        assert_eq!("".parse::<Positions>(), Ok(Positions::default()));
        assert_eq!("3".parse::<Positions>(), Err(InvalidPosition));
    }
}
