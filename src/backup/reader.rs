//! Reads one shard's records from a backup, in order, a few segments ahead.
//!
//! Invariant: a missing or damaged segment is an error as soon as its records are due, and no earlier.

use std::collections::VecDeque;

use phalanx_actors::format::record::Record;
use tokio::task::JoinHandle;

use super::error::BackupError;
use super::objects::{Head, Segment, ShardFolder};

/// A sequential reader. It holds `read_ahead` segments at most, and 8 bytes for each one still to come.
#[derive(Debug)]
pub(super) struct ShardReader {
    folder: ShardFolder,
    head: Head,
    /// First positions of the segments that are not being fetched yet.
    listed: VecDeque<u64>,
    fetching: VecDeque<(u64, JoinHandle<Result<Segment, BackupError>>)>,
    read_ahead: usize,
    records: VecDeque<Record>,
    /// The last position that was taken.
    position: u64,
    /// Of the current segment.
    checksum: u64,
}

impl ShardReader {
    pub(super) async fn open(folder: ShardFolder, read_ahead: usize) -> Result<Self, BackupError> {
        // Before the listing, which then covers it even while a cluster goes on writing.
        let head = folder.head().await?;
        let listed = folder.segments(0).await?;
        if head.is_none() && listed.is_empty() {
            let object = folder.store.locate(&folder.head_name());
            return Err(BackupError::Missing { object });
        }
        let head = head.unwrap_or(Head {
            segment: 0,
            position: 0,
            first_copy_end: 0,
        });
        Ok(Self {
            folder,
            head,
            listed: listed.into(),
            fetching: VecDeque::new(),
            read_ahead,
            records: VecDeque::new(),
            position: 0,
            checksum: 0,
        })
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// The highest position that the shard is known to have had.
    pub(super) fn highest(&self) -> u64 {
        self.position
            .max(self.head.position)
            .max(self.head.first_copy_end)
    }

    pub(super) fn first_copy_end(&self) -> u64 {
        self.head.first_copy_end
    }

    pub(super) fn segments_left(&self) -> usize {
        self.listed.len() + self.fetching.len()
    }

    /// The next record; `None` at the end of the backup, which must not come before position `required`.
    pub(super) async fn peek(&mut self, required: u64) -> Result<Option<&Record>, BackupError> {
        if self.records.is_empty() {
            Box::pin(self.load(required)).await?;
        }
        Ok(self.peeked())
    }

    /// The record that [`Self::peek`] has shown.
    pub(super) fn peeked(&self) -> Option<&Record> {
        self.records.front()
    }

    /// Takes the record that [`Self::peek`] has shown.
    pub(super) fn take(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        self.position = record.last_position();
        Some(record)
    }

    async fn load(&mut self, required: u64) -> Result<(), BackupError> {
        let first = self.position + 1;
        self.fetch_ahead();
        let segment = match self.fetching.pop_front_if(|(next, _)| *next == first) {
            Some((_, fetched)) => fetched.await??,
            // Not listed, but it must exist. A listing can miss what is written meanwhile.
            None if !self.fetching.is_empty() || first <= required.max(self.head.position) => {
                self.folder.segment(first).await?
            }
            None if first <= self.head.first_copy_end => {
                let head = self.folder.store.locate(&self.folder.head_name());
                return Err(BackupError::Incomplete { head });
            }
            None => return Ok(()),
        };
        if segment.previous != self.checksum {
            return Err(BackupError::Damaged {
                object: self.folder.store.locate(&self.folder.segment_name(first)),
                reason: "it does not continue the segment before it".to_owned(),
            });
        }
        self.checksum = segment.checksum;
        self.records = segment.records.into();
        Ok(())
    }

    /// Also skips segments that overlap what was read: leftovers of a stretch that was copied again.
    fn fetch_ahead(&mut self) {
        let position = self.position;
        self.fetching.retain(|(first, _)| *first > position);
        while self.fetching.len() < self.read_ahead
            && let Some(first) = self.listed.pop_front()
        {
            if first > position {
                let folder = self.folder.clone();
                let fetch = tokio::spawn(async move { folder.segment(first).await });
                self.fetching.push_back((first, fetch));
            }
        }
    }
}
