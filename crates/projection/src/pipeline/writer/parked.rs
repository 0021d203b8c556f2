//! Tells which aggregates of a build have a dead letter, in constant memory.
//!
//! The dead letters stay in the store. A bitmap of hashed stream names rules out most aggregates, and the store is
//! asked about the rest. Invariant: in the shards that this node projects, every aggregate that has a dead letter has
//! its bit set.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use phalanx_actors::names::StreamName;
use xxhash_rust::xxh3::xxh3_64;

use crate::state::build::{Build, BuildId};
use crate::state::error::StoreError;
use crate::store::Store;
use crate::store::dead_letters::{self, StoredDeadLetter};
use crate::store::sqlite::checksums::TableDigest;

/// The bitmap's size in 64-bit words (32 KiB). With 1,000 dead letters, 1 lookup in 260 is a false positive.
const WORDS: usize = 4096;

/// Tracks the dead letters of a view build, including changes made in the open database transaction.
#[derive(Debug)]
pub(crate) struct Parked {
    build: BuildId,
    bitmap: Vec<u64>,
    /// The number of dead letters and, in SQLite, the sum of their checksums.
    pub(crate) digest: TableDigest,
    /// The number of dead letters whose events are too new for this binary to read.
    too_new: u64,
}

impl Parked {
    pub(crate) async fn load(store: &mut Store, build: BuildId) -> Result<Self, StoreError> {
        let mut parked = Self {
            build,
            bitmap: vec![0; WORDS],
            digest: TableDigest::default(),
            too_new: 0,
        };
        let mut mark = |letter: &StoredDeadLetter| {
            parked.too_new += u64::from(letter.is_too_new());
            if let Some(stream) = letter.stream_name() {
                parked.mark(&stream);
            }
        };
        let digest = dead_letters::digest(store.connection()?, build, &mut mark).await?;
        Ok(Self { digest, ..parked })
    }

    /// Stores an aggregate's dead letter, or deletes it if `letter` is `None`. A dead letter that replaces an existing
    /// one keeps that one's id and `parked_us`.
    pub(super) async fn set(
        &mut self,
        store: &mut Store,
        stream: &StreamName,
        letter: Option<StoredDeadLetter>,
    ) -> Result<(), StoreError> {
        let old = match self.is_marked(stream) {
            true => store.letter_of(self.build, stream).await?,
            false => None,
        };
        // Remove the old dead letter from the counts, but leave its bit set, because other aggregates may share it.
        if let Some(old) = &old {
            self.digest.take(old.sum());
            self.too_new = self.too_new.saturating_sub(old.is_too_new().into());
        }
        match (letter, old) {
            (Some(mut letter), old) => {
                letter.parked_us = old.map_or(letter.parked_us, |old| old.parked_us);
                self.mark(stream);
                self.digest.add(letter.sum());
                self.too_new += u64::from(letter.is_too_new());
                store.put_letter(self.build, &letter).await
            }
            (None, Some(old)) => store.delete_letter(old.id).await,
            (None, None) => Ok(()),
        }
    }

    /// Returns the total number of dead letters, and the number whose events are too new for this binary to read.
    pub(super) fn counts(&self) -> [i64; 2] {
        [self.digest.rows, self.too_new].map(u64::cast_signed)
    }

    /// Adjusts [`Self::counts`] by the changes that another node has reported.
    pub(super) fn count(&mut self, [all, too_new]: [i64; 2]) {
        self.digest.rows = self.digest.rows.saturating_add_signed(all);
        self.too_new = self.too_new.saturating_add_signed(too_new);
    }

    /// Publishes the committed dead-letter counts.
    pub(crate) fn publish(&self, build: &Build) {
        build.letters.store(self.digest.rows, Ordering::Relaxed);
        build.letters_sum.store(self.digest.sum, Ordering::Relaxed);
        build.too_new.letters.store(self.too_new, Ordering::Relaxed);
    }

    /// Finds which of `streams` have a dead letter.
    pub(super) async fn among(
        &self,
        store: &mut Store,
        streams: &HashSet<StreamName>,
    ) -> Result<HashSet<StreamName>, StoreError> {
        let candidates: Vec<&StreamName> = streams.iter().filter(|it| self.is_marked(it)).collect();
        store.with_letters(self.build, &candidates).await
    }

    fn mark(&mut self, stream: &StreamName) {
        let (word, bit) = place(stream);
        if let Some(word) = self.bitmap.get_mut(word) {
            *word |= bit;
        }
    }

    fn is_marked(&self, stream: &StreamName) -> bool {
        let (word, bit) = place(stream);
        self.bitmap.get(word).is_some_and(|word| word & bit != 0)
    }
}

fn place(stream: &StreamName) -> (usize, u64) {
    let [.., a, b, c] = xxh3_64(stream.as_str().as_bytes()).to_le_bytes();
    let word = usize::from(u16::from_le_bytes([a, b])) % WORDS;
    (word, 1 << (c % 64))
}
