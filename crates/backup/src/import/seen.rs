//! Detects duplicate input events. In CloudEvents, `source` and `id` identify an event.
//!
//! Only hashes are kept: a 72-bit hash of `source` and `id`, and a 32-bit hash of the content, which tells a duplicate
//! from a reused id. The ids in a Phalanx export are sequential per aggregate, so such events are looked up by number
//! and need only the content hash.

use std::collections::HashMap;

use phalanx_actors::names::StreamName;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

/// The number of hash tables. Many small ones are used, because a growing table briefly holds both its old and its new
/// memory.
const TABLES: usize = 256;

/// The hash of an event's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest(u32);

impl Digest {
    pub(super) fn of(parts: &[&[u8]]) -> Self {
        let hash = (parts.iter()).fold(0, |seed, part| xxh3_64_with_seed(part, seed));
        let [a, b, c, d, ..] = hash.to_le_bytes();
        Self(u32::from_le_bytes([a, b, c, d]))
    }
}

/// The digests of one aggregate's events, in sequence from its first event and without gaps. Used only for events whose
/// ids come from a Phalanx export.
#[derive(Debug, Default)]
pub(super) struct Numbered(Vec<Digest>);

/// The content digests of the events that are not in [`Numbered`], keyed by a hash of their `source` and `id`.
#[derive(Debug)]
pub(super) struct Seen(Vec<HashMap<[u8; 8], Digest>>);

impl Default for Seen {
    fn default() -> Self {
        Self(vec![HashMap::new(); TABLES])
    }
}

impl Seen {
    /// Remembers an event. If its `source` and `id` were seen before, returns the earlier digest.
    pub(super) fn insert(
        &mut self,
        (source, id): (&str, &str),
        digest: Digest,
        stream: &StreamName,
        numbered: &mut Numbered,
    ) -> Option<Digest> {
        let index = exported_index(source, id, stream);
        let hash = xxh3_128_with_seed(id.as_bytes(), xxh3_64_with_seed(source.as_bytes(), 0));
        let [table, a, b, c, d, e, f, g, h, ..] = hash.to_le_bytes();
        let (table, key) = (&mut self.0[usize::from(table)], [a, b, c, d, e, f, g, h]);
        let earlier = index.and_then(|index| numbered.0.get(index));
        if let Some(earlier) = earlier.or_else(|| table.get(&key)) {
            return Some(*earlier);
        }
        if index == Some(numbered.0.len()) {
            numbered.0.push(digest);
        } else {
            table.insert(key, digest);
        }
        None
    }
}

/// The zero-based sequence number, if `source` and `id` have the export format for `stream`.
fn exported_index(source: &str, id: &str, stream: &StreamName) -> Option<usize> {
    let (aggregate, number) = id.rsplit_once('/')?;
    let is_exported = source.strip_prefix("/v1/aggregates/")? == aggregate
        && aggregate.split_once('/')? == (stream.aggregate_type(), stream.id())
        && !number.starts_with(['0', '+']);
    number
        .parse::<usize>()
        .ok()
        .filter(|_| is_exported)?
        .checked_sub(1)
}
