//! Aggregates' ids, shards and positions.
//!
//! A stream name is validated once, on entry; all later code relies on its form.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::layout::Layout;
use crate::format::{calls, modules, retries, schedule_id};
use crate::hidden;

/// A shard's number, from 0.
pub type ShardId = u32;

/// The maximum length of an aggregate id, in bytes.
pub const MAX_ID_BYTES: usize = 200;

/// Ends an id's partition prefix. Needs data format 3.
pub(crate) const PARTITION_END: u8 = b'!';

/// A stream's name in the form in which it is hashed, looked up and stored: `type NUL id`.
///
/// Neither part can contain a NUL. So sorting by bytes groups a type's streams together, and a name followed by a NUL
/// is never a prefix of another name.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamName(Arc<str>);

impl StreamName {
    /// Joins a type name and an id.
    ///
    /// # Errors
    /// [`InvalidId`] when the id is not [valid](is_valid_id).
    pub fn new(aggregate_type: &str, id: &str) -> Result<Self, InvalidId> {
        if !is_valid_name(aggregate_type, id) {
            return Err(InvalidId);
        }
        let mut name = String::with_capacity(aggregate_type.len() + 1 + id.len());
        name.push_str(aggregate_type);
        name.push('\0');
        name.push_str(id);
        Ok(Self(name.into()))
    }

    /// The name of a hidden aggregate in `shard`. Its id is the first of `{id_prefix}.0`, `{id_prefix}.1`, ... for
    /// which the name hashes to that shard.
    ///
    /// # Errors
    /// [`InvalidId`] when the prefix does not form a valid id, or there is no such shard.
    pub fn in_shard(
        aggregate_type: &str,
        id_prefix: &str,
        shard: ShardId,
        shards: u32,
    ) -> Result<Self, InvalidId> {
        for number in (0_u64..).take_while(|_| shard < shards) {
            let name = Self::new(aggregate_type, &format!("{id_prefix}.{number}"))?;
            if name.shard(shards) == shard {
                return Ok(name);
            }
        }
        Err(InvalidId)
    }

    /// Reads a stored name.
    #[must_use]
    pub fn from_stored(name: &str) -> Option<Self> {
        let (aggregate_type, id) = split(name)?;
        is_valid_name(aggregate_type, id).then(|| Self(name.into()))
    }

    /// The aggregate's type.
    #[must_use]
    #[inline]
    pub fn aggregate_type(&self) -> &str {
        split(&self.0).map_or("", |(head, _)| head)
    }

    /// The aggregate's id within its type.
    #[must_use]
    #[inline]
    pub fn id(&self) -> &str {
        split(&self.0).map_or("", |(_, id)| id)
    }

    /// The text before the `!` of the id, if it has one: `acme` of `acme!a-1`. The aggregates of a partition share a
    /// shard, at any shard count, unless their type is in a boundary.
    #[must_use]
    pub fn partition(&self) -> Option<&str> {
        self.0.get(partition_range(self.0.as_bytes())?)
    }

    /// `type NUL id`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The shard that owns the stream: `xxh3_64(type, 0x00, id) % shards`, or `xxh3_64(partition) % shards` if it has a
    /// partition. A scheduled command is in its target's shard, and a call in its caller's shard.
    ///
    /// This ignores boundaries, which [`Self::shard_in`] takes into account.
    #[must_use]
    pub fn shard(&self, shards: u32) -> ShardId {
        shard_of(self.0.as_bytes(), shards)
    }

    /// The shard that owns the stream in this layout.
    #[must_use]
    #[inline]
    pub fn shard_in(&self, layout: &Layout) -> ShardId {
        layout.shard_of(self)
    }

    /// The hash that determines the stream's [shard](Self::shard): `hash % shards`.
    #[must_use]
    pub fn shard_hash(&self) -> u64 {
        shard_hash(self.0.as_bytes())
    }
}

/// Splits into type and id. Type names are short, so a plain loop beats `split_once`.
#[inline]
fn split(name: &str) -> Option<(&str, &str)> {
    let end = name.bytes().position(|byte| byte == 0)?;
    Some((name.get(..end)?, name.get(end + 1..)?))
}

/// Like [`StreamName::shard`], for the raw bytes `type NUL id`. It does not validate the name, which suits
/// bulk lookups.
#[doc(hidden)]
#[must_use]
pub fn shard_of(name: &[u8], shards: u32) -> ShardId {
    u32::try_from(shard_hash(name) % u64::from(shards.max(1))).unwrap_or(0)
}

fn shard_hash(name: &[u8]) -> u64 {
    match partition_range(name).and_then(|range| name.get(range)) {
        Some(partition) => hash_name(partition),
        None => schedule_id::target_hash(name)
            .or_else(|| calls::source_hash(name))
            .or_else(|| modules::code_hash(name))
            .or_else(|| retries::target_hash(name))
            .unwrap_or_else(|| hash_name(name)),
    }
}

/// Where the partition is in `type NUL id`.
fn partition_range(name: &[u8]) -> Option<Range<usize>> {
    // Fast path: most names have no partition.
    if !name.contains(&PARTITION_END) {
        return None;
    }
    let start = name.iter().position(|&byte| byte == 0)? + 1;
    let id = name.get(start..)?;
    let length = id.iter().position(|&byte| byte == PARTITION_END)?;
    Some(start..start + length)
}

#[doc(hidden)]
pub fn hash_name(name: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name)
}

impl Serialize for StreamName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for StreamName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Self::from_stored(&name).ok_or_else(|| de::Error::custom("not a stream name"))
    }
}

impl std::borrow::Borrow<str> for StreamName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.aggregate_type(), self.id())
    }
}

impl fmt::Debug for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Whether `id` can name an aggregate: it matches `[A-Za-z0-9._~:@+|=-]{1,200}` and is neither `.` nor `..`. One `!`
/// may stand between two of those characters, and ends the id's partition.
#[must_use]
pub fn is_valid_id(id: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"._~:@+|=-".contains(&b);
    let is_part = |part: &[u8]| !part.is_empty() && part.iter().copied().all(allowed);
    let mut parts = id.as_bytes().splitn(2, |&byte| byte == PARTITION_END);
    id.len() <= MAX_ID_BYTES && parts.all(is_part) && !matches!(id, "." | "..")
}

/// Whether `id` is valid for this type. Hidden types have their own sharding rules, so their ids may have no partition.
fn is_valid_name(aggregate_type: &str, id: &str) -> bool {
    is_valid_id(id)
        && !(hidden::is_hidden(aggregate_type) && id.as_bytes().contains(&PARTITION_END))
}

/// The id does not have the allowed form.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an id must have 1 to 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = - and must not be `.` or `..`; it may \
     contain one `!` with text on both sides, as in `partition!name`"
)]
pub struct InvalidId;

/// A position among a shard's committed events: `shard:number`.
///
/// A shard's events are numbered from 1 without gaps; 0 is the position before the first event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The shard.
    pub shard: ShardId,
    /// The number of the event within the shard.
    pub number: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.shard, self.number)
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
        let (shard, number) = text.split_once(':').ok_or(InvalidPosition)?;
        if !digits(shard) || !digits(number) {
            return Err(InvalidPosition);
        }
        Ok(Self {
            shard: shard.parse().map_err(|_| InvalidPosition)?,
            number: number.parse().map_err(|_| InvalidPosition)?,
        })
    }
}

/// The text is not a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a position has the form shard:number, as in 12:90817")]
pub struct InvalidPosition;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_outside_the_contract_are_refused() {
        for bad in [
            "",
            ".",
            "..",
            "a/b",
            "../../etc",
            "a\0b",
            "é",
            "a b",
            "a%20",
            "!",
            "a!",
            "!a",
            "a!!b",
            "a!b!c",
        ] {
            assert_eq!(StreamName::new("account", bad), Err(InvalidId), "{bad:?}");
        }
        assert!(StreamName::new("account", &"x".repeat(200)).is_ok());
        assert!(StreamName::new("account", &"x".repeat(201)).is_err());
        let name = StreamName::new("account", "north@2026-11-21").unwrap();
        assert_eq!(
            (name.aggregate_type(), name.id()),
            ("account", "north@2026-11-21")
        );
    }

    #[test]
    fn a_partition_shares_a_shard_at_every_count() {
        let name = |kind, id| StreamName::new(kind, id).unwrap();
        let (account, order) = (name("account", "acme!a-1"), name("order", "acme!o-7"));
        assert_eq!(account.partition(), Some("acme"));
        assert_eq!(StreamName::from_stored(order.as_str()), Some(order.clone()));
        for shards in 1..100 {
            let expected = xxhash_rust::xxh3::xxh3_64(b"acme") % u64::from(shards);
            assert_eq!(u64::from(account.shard(shards)), expected);
            assert_eq!(u64::from(shard_of(b"order\0acme!o-7", shards)), expected);
        }
        assert_eq!(StreamName::new("_claim", "acme!a-1"), Err(InvalidId));
    }

    #[test]
    fn an_id_without_a_partition_is_hashed_with_its_type() {
        let name = StreamName::new("account", "acme:a-1").unwrap();
        assert_eq!(name.partition(), None);
        let hash = xxhash_rust::xxh3::xxh3_64(b"account\0acme:a-1");
        assert_eq!(name.shard_hash(), hash);
    }

    #[test]
    fn positions_read_back_and_garbage_is_refused() {
        let position = Position {
            shard: 12,
            number: 90_817,
        };
        assert_eq!("12:90817".parse(), Ok(position));
        assert_eq!(position.to_string(), "12:90817");
        for bad in [
            "",
            ":",
            "1:",
            ":1",
            "a:1",
            "1:+2",
            "-1:2",
            "1:2:3",
            "1:99999999999999999999",
        ] {
            assert_eq!(bad.parse::<Position>(), Err(InvalidPosition), "{bad}");
        }
    }
}
