//! A Bloom filter of one aggregate's idempotency keys, which lets new keys skip the journal lookup.
//!
//! The filter is filled from the journal's key index in hash order, one page every few commands. So no command waits
//! for a long scan, and filling costs about as much as those commands' own lookups. A full filter is rebuilt with more
//! capacity, which also drops the keys that are no longer indexed.
//!
//! Invariant: there are no false negatives for keys that are indexed now or later in this Raft term. The scan adds the
//! keys that were indexed or pending when it began. Later keys are added when their commands are appended.

use crate::api::names::StreamName;
use crate::runtime::shard_term::ShardTerm;

const PAGE_KEYS: usize = 512;
/// The least number of commands with idempotency keys between page reads.
const PAGE_INTERVAL: u32 = 4;
/// A large filter waits one command between pages for so many of its words. Its scan takes long to pay off, and would
/// otherwise slow thousands of commands after each activation.
const WORDS_PER_WAIT: usize = 2048;
/// The number of commands to wait before trying again, after a page read failed or memory was short.
const RETRY_INTERVAL: u32 = 256;
/// A new filter's capacity, as a multiple of the key count.
const GROWTH: usize = 3;
const MIN_CAPACITY: usize = 320;
/// The filter's capacity per 64-bit word. With `BITS_PER_HASH` bits set per key, a full filter has 1% false
/// positives.
const KEYS_PER_WORD: usize = 5;
const BITS_PER_HASH: u32 = 5;

pub(super) struct KeyFilter {
    /// The bits of the Bloom filter. They are allocated when the first page of keys is read from the index.
    words: Box<[u64]>,
    inserted: usize,
    /// The next page's starting hash; `None` once the scan is complete.
    unscanned: Option<u128>,
    commands_until_page: u32,
}

impl Default for KeyFilter {
    fn default() -> Self {
        Self {
            words: Box::default(),
            inserted: 0,
            unscanned: Some(0),
            commands_until_page: PAGE_INTERVAL,
        }
    }
}

impl KeyFilter {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// Whether the aggregate certainly has no key with this hash.
    pub(super) fn rules_out(&self, hash: u128) -> bool {
        let is_scanned = self.unscanned.is_none_or(|unscanned| hash < unscanned);
        let lacks_bit = |(word, bits): (usize, u64)| self.words[word] & bits != bits;
        is_scanned && self.locate(hash).is_some_and(lacks_bit)
    }

    pub(super) fn insert(&mut self, hash: u128) {
        if let Some((word, bits)) = self.locate(hash) {
            self.words[word] |= bits;
            self.inserted += 1;
        }
    }

    /// Counts a command that has an idempotency key, and returns whether [`KeyFilter::read_page`] is due.
    pub(super) fn is_page_due(&mut self) -> bool {
        if self.inserted > self.words.len() * KEYS_PER_WORD {
            *self = Self::default();
        }
        let has_waited = self.commands_until_page == 0;
        self.commands_until_page = self.commands_until_page.saturating_sub(1);
        has_waited && self.unscanned.is_some()
    }

    /// Adds the next page of indexed keys to the filter. `pending` holds the hashes of all keys that the index may
    /// lack.
    pub(super) async fn read_page(
        &mut self,
        term: &ShardTerm,
        stream: &StreamName,
        pending: &[u128],
    ) {
        let Some(from) = self.unscanned else {
            return;
        };
        let services = term.services();
        self.commands_until_page = RETRY_INTERVAL;
        let has_room = |words: usize| words <= services.key_filter_room_bytes() / size_of::<u64>();
        if self.words.is_empty() && !has_room(words_for(0)) {
            return;
        }
        let page = (services.journal).fetch_key_hashes(term.shard(), stream, from, PAGE_KEYS);
        let Some(page) = page.await else {
            return;
        };
        let last = page.last().filter(|_| page.len() >= PAGE_KEYS);
        let unscanned = last.and_then(|last| last.checked_add(1));
        if self.words.is_empty() {
            // Hashes are uniform, so estimate the key count from the hash range that this page covers.
            let share = unscanned.map_or(1.0, |end| end as f64 / u128::MAX as f64);
            let keys = page.len() as f64 / share + pending.len() as f64;
            let words = words_for(keys as usize);
            if !has_room(words) {
                return;
            }
            self.words = vec![0; words].into();
            for hash in pending {
                self.insert(*hash);
            }
        }
        for hash in page {
            self.insert(hash);
        }
        self.unscanned = unscanned;
        let wait = u32::try_from(self.words.len() / WORDS_PER_WAIT).unwrap_or(u32::MAX);
        self.commands_until_page = wait.max(PAGE_INTERVAL);
    }

    /// The index of the word that a hash maps to, and the mask of the bits it sets in that word. `None` if the
    /// filter is not allocated yet.
    fn locate(&self, hash: u128) -> Option<(usize, u64)> {
        let word = (hash as usize).checked_rem(self.words.len())?;
        let high = (hash >> 64) as u64;
        let bit = |nth: u32| 1_u64 << ((high >> (6 * nth)) % 64);
        let bits = (0..BITS_PER_HASH).fold(0, |bits, nth| bits | bit(nth));
        Some((word, bits))
    }
}

fn words_for(keys: usize) -> usize {
    keys.saturating_mul(GROWTH).max(MIN_CAPACITY) / KEYS_PER_WORD
}
