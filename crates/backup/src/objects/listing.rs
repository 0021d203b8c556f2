//! Lists a shard's segments and packs by name.

use std::cmp::Reverse;

use super::{Segment, ShardFolder};
use crate::error::BackupError;

const SEGMENT_SUFFIX: &str = ".segment";
const PACK_SUFFIX: &str = ".pack";
/// The most entries in `Listing::leftovers`, the segments that were merged into a pack but not deleted. A store that
/// refuses deletes accumulates millions of them.
const MAX_LEFTOVERS: usize = 4096;

/// A listed segment or pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) first: u64,
    /// A pack's last position; `None` for a segment, whose name lacks it.
    pub(crate) last: Option<u64>,
    pub(crate) size: u64,
}

impl Object {
    fn parse(name: &str, size: u64) -> Option<Self> {
        let (first, last) = match name.strip_suffix(PACK_SUFFIX) {
            Some(range) => {
                let (first, last) = range.split_once('-')?;
                (parse_position(first)?, Some(parse_position(last)?))
            }
            None => (parse_position(name.strip_suffix(SEGMENT_SUFFIX)?)?, None),
        };
        (first > 0).then_some(Self { first, last, size })
    }

    /// Whether a reader at `position` can skip this object. A segment is read only from its start. If it starts at or
    /// before `position`, it was either read already or is left over from a deposed leader or a repeated copy.
    pub(crate) fn is_consumed_at(&self, position: u64) -> bool {
        self.last.unwrap_or(self.first) <= position
    }

    pub(crate) fn range(&self) -> (u64, Option<u64>) {
        (self.first, self.last)
    }
}

/// Parses a zero-padded position from an object's name, and requires all 20 digits. A name such as `1.segment` can
/// only be a copy made by hand, and a fetch by position would not find it.
pub(crate) fn parse_position(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| digits.len() == 20)
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Sorted by first position. Excludes objects covered by a pack.
    pub(crate) objects: Vec<Object>,
    /// The first positions of the segments that a pack covers, in ascending order. At most `MAX_LEFTOVERS` are kept.
    pub(crate) leftovers: Vec<u64>,
    /// The number of names listed.
    pub(crate) names: usize,
}

impl Listing {
    /// Adds an object, or records it as a leftover if it is a segment that the preceding pack covers. S3 lists a
    /// pack directly before its segments, so this keeps most merged segments out of memory.
    fn add(&mut self, object: Object) {
        let covers = |pack: &Object| pack.first <= object.first && pack.last >= Some(object.first);
        if object.last.is_none() && self.objects.last().is_some_and(covers) {
            self.add_leftover(object.first);
        } else {
            self.objects.push(object);
        }
    }

    fn add_leftover(&mut self, first: u64) {
        if self.leftovers.len() < MAX_LEFTOVERS {
            self.leftovers.push(first);
        }
    }

    /// Sorts the objects, and removes those covered by a pack.
    fn finish(&mut self) {
        let mut objects = std::mem::take(&mut self.objects);
        objects.sort_unstable_by_key(|object| (object.first, Reverse(object.last)));
        let mut packed = 0;
        objects.retain(|object| {
            let is_needed = !object.is_consumed_at(packed);
            if !is_needed && object.last.is_none() {
                self.add_leftover(object.first);
            }
            packed = packed.max(object.last.unwrap_or(0));
            is_needed
        });
        objects.shrink_to_fit();
        self.objects = objects;
        self.leftovers.sort_unstable();
    }
}

impl ShardFolder {
    /// The name of the segment that begins at position `first`. It is zero-padded, so that names sort by position.
    pub(crate) fn segment_name(&self, first: u64) -> String {
        format!("{}/{first:020}{SEGMENT_SUFFIX}", self.name())
    }

    pub(crate) fn object_name(&self, object: Object) -> String {
        let first = object.first;
        match object.last {
            Some(last) => format!("{}/{first:020}-{last:020}{PACK_SUFFIX}", self.name()),
            None => self.segment_name(first),
        }
    }

    /// The objects that begin at position `from` or later. Listing is not atomic: during a merge it may miss both the
    /// pack and its segments. The next listing then has the pack, because a pack is written before its segments
    /// are deleted.
    pub(crate) async fn list(&self, from: u64) -> Result<Listing, BackupError> {
        let mut listing = Listing::default();
        let after = (from > 1).then(|| self.segment_name(from - 1));
        let visit = |name: &str, size: u64| {
            listing.names += 1;
            if let Some(object) = Object::parse(name, size) {
                listing.add(object);
            }
        };
        self.store
            .list_sized(&self.name(), after.as_deref(), visit)
            .await?;
        listing.finish();
        Ok(listing)
    }

    /// The objects that begin at or before `until`, sorted by [`Object::range`]. Unlike [`Self::list`], includes
    /// those covered by a pack.
    pub(crate) async fn list_all(&self, until: u64) -> Result<Vec<Object>, BackupError> {
        let mut objects = Vec::new();
        let visit = |name: &str, size: u64| {
            objects.extend(Object::parse(name, size).filter(|object| object.first <= until));
        };
        self.store.list_sized(&self.name(), None, visit).await?;
        objects.sort_unstable_by_key(Object::range);
        Ok(objects)
    }

    /// Removes partial writes of objects that begin at or before `until`.
    pub(crate) async fn remove_partial_writes(&self, until: u64) -> Result<(), BackupError> {
        let is_wanted =
            move |name: &str| Object::parse(name, 0).is_some_and(|it| it.first <= until);
        let folder = self.name();
        self.store.remove_partial_writes(&folder, is_wanted).await
    }

    /// The object that holds position 1, if there is one.
    pub(crate) async fn oldest(&self) -> Result<Option<Segment>, BackupError> {
        let mut object = Object {
            first: 1,
            last: None,
            size: 0,
        };
        match self.read(object).await {
            Err(BackupError::Missing { .. }) => {}
            read => return read.map(Some),
        }
        match self.list(0).await?.objects.first() {
            Some(listed) if listed.first == 1 => object = *listed,
            _ => return Ok(None),
        }
        self.read(object).await.map(Some)
    }

    /// The last object, if any. Searches from position `hint` first.
    pub(crate) async fn newest(&self, hint: u64) -> Result<Option<Segment>, BackupError> {
        let mut newest = self.list(hint).await?.objects.pop();
        if newest.is_none() && hint > 1 {
            newest = self.list(0).await?.objects.pop();
        }
        match newest {
            Some(object) => self.read(object).await.map(Some),
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(ranges: &[(u64, Option<u64>)]) -> Listing {
        let mut listing = Listing::default();
        for &(first, last) in ranges {
            let size = 0;
            listing.add(Object { first, last, size });
        }
        listing.finish();
        listing
    }

    #[test]
    fn what_lies_within_a_pack_is_left_out_in_any_order() {
        let mut ranges = vec![
            (1, Some(4)),
            (1, Some(9)),
            (1, None),
            (5, None),
            (8, Some(12)),
            (12, None),
            (13, None),
        ];
        for _ in 0..2 {
            for _ in 0..ranges.len() {
                ranges.rotate_left(1);
                let listing = listed(&ranges);
                let needed: Vec<_> = listing.objects.iter().map(|o| (o.first, o.last)).collect();
                assert_eq!(needed, [(1, Some(9)), (8, Some(12)), (13, None)]);
                assert_eq!(listing.leftovers, [1, 5, 12]);
            }
            ranges.reverse();
        }
    }

    #[test]
    fn files_that_other_programs_leave_are_no_objects() {
        let segment = "00000000000000000007.segment";
        assert_eq!(Object::parse(segment, 0).map(|it| it.first), Some(7));
        for name in [
            "head",
            "7.segment",
            "00000000000000000007 (1).segment",
            "._00000000000000000007.segment",
            "00000000000000000007.segment#1",
            "00000000000000000007.pack",
        ] {
            assert_eq!(Object::parse(name, 0), None, "{name}");
        }
    }
}
