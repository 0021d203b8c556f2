//! The server-sent event ids of `GET /v1/events`. An id holds the client's position in each shard that it reads, so
//! that the client can resume from there.
//!
//! An id has one `shard:number.checksum` per shard. If an upcaster split the event at that position and the
//! client has seen only some of the parts, the entry is `shard:number.parts` instead.
//!
//! The id of a stream of all shards omits the shards at position 0. The id of a stream of some shards starts
//! with `only` and names each of them, as in `only,0:17.483920,3:0`. Such an id cannot resume other shards.
//! Ids of disjoint sets of shards can be joined with a comma.

use std::collections::BTreeSet;

use bytes::{BufMut as _, BytesMut};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};

use super::selection::Selection;
use crate::api::positions::Checksum;
use crate::request::query;
use crate::response::render::put_number;

/// Marks an id that covers only the shards that it names.
const PARTIAL: &str = "only";

/// Why a stream cannot begin at an id.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IdError {
    #[error("positions must be `start`, `now` or a list such as 0:17,3:204, each shard once")]
    Malformed,
    #[error("the id names shard {0} twice; ids can be joined only if they have no shard in common")]
    Repeated(ShardId),
    #[error(
        "this event id has no position for the shards {0:?}, because it comes from a request that did not select them. \
         Remove them from `shards`, or append a comma and the last event id that you received for them. To read a \
         shard from its start, append `,SHARD:0`"
    )]
    Uncovered(Vec<ShardId>),
}

/// A reader's position in one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The position of the last event that the reader has seen, in whole or in part.
    pub(super) number: u64,
    /// If an upcaster split the event and delivery is incomplete, the number of parts seen; otherwise
    /// 0.
    pub(super) parts: usize,
    /// The checksum of the record at `number`, if known.
    pub(super) checksum: Option<Checksum>,
}

impl Seen {
    pub(super) fn all(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// Advances to the end of `record`; never moves back.
    pub(super) fn pass(&mut self, record: &Record) {
        if record.last_position() >= self.number {
            *self = Self::all(record.last_position());
            self.checksum = Some(Checksum::of(record));
        }
    }

    /// The last fully seen position.
    pub(super) fn whole(self) -> u64 {
        self.number - u64::from(self.parts > 0)
    }

    /// Whether the reader has seen the event at position `number`. If an upcaster split the event, `part` selects one
    /// of its parts, starting at 0.
    pub(super) fn covers(self, number: u64, part: usize) -> bool {
        let within = number == self.number && (self.parts == 0 || part < self.parts);
        number < self.number || within
    }

    /// Reads `shard:number`, `shard:number.checksum` or `shard:number.parts`.
    pub(super) fn parse(text: &str) -> Option<(u32, Self)> {
        let Some((position, suffix)) = text.split_once('.') else {
            let Position { shard, number } = text.parse().ok()?;
            return Some((shard, Self::all(number)));
        };
        let Position { shard, number } = position.parse().ok()?;
        let checksum = Checksum::parse(suffix);
        let parts = match checksum {
            Some(_) => 0,
            None => suffix.parse().ok().filter(|parts| *parts > 0)?,
        };
        let seen = Self {
            number,
            parts,
            checksum,
        };
        (number > 0).then_some((shard, seen))
    }
}

/// The comma-separated elements of an id. Ids that were joined by hand may have spaces between them.
pub(super) fn elements(id: &str) -> impl Iterator<Item = &str> {
    id.split(',').map(|it| it.trim_matches([' ', '+']))
}

/// Parses an id or a list of positions, and returns the positions indexed by shard. Positions in unselected
/// shards are ignored.
pub(super) fn read(id: &str, selection: &Selection) -> Result<Vec<Seen>, IdError> {
    let (marks, places): (Vec<&str>, Vec<&str>) = elements(id).partition(|it| *it == PARTIAL);
    let mut named = BTreeSet::new();
    let mut shards = places.iter().filter_map(|place| Seen::parse(place));
    if let Some((shard, _)) = shards.find(|(shard, _)| !marks.is_empty() && !named.insert(*shard)) {
        return Err(IdError::Repeated(shard));
    }
    let places = query::by_shard(&places.join(","), Seen::parse).ok_or(IdError::Malformed)?;
    if places.keys().any(|shard| *shard >= selection.shard_count()) {
        return Err(IdError::Malformed);
    }
    let mut omitted = selection.shards().to_vec();
    omitted.retain(|shard| !places.contains_key(shard));
    if !marks.is_empty() && !omitted.is_empty() {
        return Err(IdError::Uncovered(omitted));
    }
    let place = |shard| places.get(&shard).copied().unwrap_or_default();
    Ok(by_shard(selection, place))
}

/// Returns one position per shard: `place(shard)` for a selected shard, and 0 for the others.
pub(super) fn by_shard(selection: &Selection, place: impl Fn(ShardId) -> Seen) -> Vec<Seen> {
    let seen = |shard| {
        if selection.contains(shard) {
            place(shard)
        } else {
            Seen::default()
        }
    };
    (0..selection.shard_count()).map(seen).collect()
}

/// Appends the SSE event id for a reader's positions. `seen` is indexed by shard.
pub(super) fn put(selection: &Selection, seen: &[Seen], out: &mut BytesMut) {
    let (start, is_partial) = (out.len(), selection.is_partial());
    if is_partial {
        out.put_slice(PARTIAL.as_bytes());
    }
    for &shard in selection.shards() {
        let seen = seen.get(shard as usize).copied().unwrap_or_default();
        if seen.number == 0 && !is_partial {
            continue;
        }
        if out.len() > start {
            out.put_u8(b',');
        }
        put_number(out, u64::from(shard));
        out.put_u8(b':');
        put_number(out, seen.number);
        if seen.parts > 0 {
            out.put_u8(b'.');
            put_number(out, seen.parts as u64);
        } else if let Some(checksum) = seen.checksum {
            out.put_u8(b'.');
            put_number(out, checksum.number());
        }
    }
    if out.len() == start {
        // All shards are at position 0. Write `0:0`, because an empty id is treated as no id at all.
        out.put_slice(b"0:0");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_each_shard_at_most_once_and_only_those_that_exist() {
        let part_of = |number, parts| Seen {
            parts,
            ..Seen::all(number)
        };
        let seen = |list| read(list, &Selection::all(3)).ok();
        assert_eq!(
            seen("2:17,0:4"),
            Some(vec![Seen::all(4), Seen::all(0), Seen::all(17)])
        );
        assert_eq!(
            seen("1:9.2"),
            Some(vec![Seen::all(0), part_of(9, 2), Seen::all(0)])
        );
        for bad in [
            "", "x", "0", "0:", "0:1,0:2", "3:1", "0:1,", "-1:2", "0:1;1:2", "0:1.0", "0:1.",
            "0:0.1", "0:1.x", "0:1.2.3",
        ] {
            assert_eq!(seen(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_place_between_two_parts_covers_those_before_it() {
        let seen = Seen {
            parts: 2,
            ..Seen::all(9)
        };
        assert_eq!(seen.whole(), 8);
        let covered = [(8, 5), (9, 0), (9, 1)].map(|(number, part)| seen.covers(number, part));
        assert_eq!(covered, [true; 3]);
        let ahead = [(9, 2), (10, 0)].map(|(number, part)| seen.covers(number, part));
        assert_eq!(ahead, [false; 2]);
        assert!(Seen::all(9).covers(9, 7) && !Seen::all(9).covers(10, 0));
    }

    #[test]
    fn an_id_resumes_the_shards_that_it_covers_and_no_others() {
        let resumed = |id: &str, query: &str| -> Result<String, IdError> {
            let (selection, _) = Selection::take(query, 4).unwrap();
            let mut out = BytesMut::from("id: ");
            put(&selection, &read(id, &selection)?, &mut out);
            Ok(String::from_utf8(out[4..].to_vec()).unwrap())
        };
        for (id, query, next) in [
            ("0:0", "", "0:0"),
            ("1:9.2,3:5.123456", "", "1:9.2,3:5.123456"),
            ("1:9.2,3:5.123456", "shards=0-3", "1:9.2,3:5.123456"),
            ("1:9.2,3:5.123456", "shards=0,1", "only,0:0,1:9.2"),
            ("only,0:0,1:9.2", "shards=1", "only,1:9.2"),
            ("only,0:0,1:9, only,2:4,3:0", "", "1:9,2:4"),
            ("only,1:9,2:0", "shards=1,2", "only,1:9,2:0"),
        ] {
            assert_eq!(resumed(id, query).as_deref(), Ok(next), "{id} {query}");
        }
        let uncovered = |shards: &[ShardId]| Err(IdError::Uncovered(shards.to_vec()));
        assert_eq!(resumed("only,0:0,1:9", ""), uncovered(&[2, 3]));
        assert_eq!(resumed("only,0:0,1:9", "shards=1,3"), uncovered(&[3]));
        let overlapping = resumed("only,0:1,1:2,only,1:3", "shards=0,1");
        assert_eq!(overlapping, Err(IdError::Repeated(1)));
        for bad in ["only", "only,0:1,4:0"] {
            assert_eq!(resumed(bad, "shards=0"), Err(IdError::Malformed), "{bad}");
        }
    }
}
