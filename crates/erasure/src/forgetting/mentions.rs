//! Finds the records of claims and passes that name an aggregate.
//!
//! No index has them, since it would slow down every claim. A leader reads its log once for each purge instead, and
//! keeps what it finds for the calls of all shards.

use std::collections::BTreeSet;

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects;
use phalanx_actors::format::record::{Record, hash_key};
use phalanx_actors::format::unique::{self, ClaimChange};
use phalanx_actors::hidden::{BOOKKEEPING_TYPE, PASSES_TYPE, UNIQUE_TYPE};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold;
use phalanx_actors::replay::ports::{Feed as _, FeedCursor};
use phalanx_actors::request::Failure;
use phalanx_base::util::rate_limit::pace;
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::routing::calls::internal;
use phalanx_cluster::unique::forgetting::duplicates_in;
use tokio::time::Instant;

use crate::schedules::SCAN_LIFETIME;
use crate::service::Service;

const PAGE_BYTES: usize = 256 << 10;

/// Whom a record names.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Mention {
    Aggregate(StreamName),
    /// An aggregate of any type.
    Id(String),
    /// The record has freed a value of an aggregate whose erasure is final, so any purge may remove it.
    Nobody,
}

impl Mention {
    pub(super) fn names(&self, stream: &StreamName) -> bool {
        match self {
            Self::Aggregate(named) => named == stream,
            Self::Id(id) => id == stream.id(),
            Self::Nobody => false,
        }
    }

    fn key(&self) -> u64 {
        key(match self {
            Self::Aggregate(named) => named.id(),
            Self::Id(id) => id,
            Self::Nobody => "",
        })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "a collision costs only a read"
)]
fn key(id: &str) -> u64 {
    hash_key(id) as u64
}

/// Whom a record of a claim or a pass names; nobody at all for other records.
pub(super) fn mentions(record: &Record) -> Result<Vec<Mention>, CodecError> {
    let is_of_claim = match record.stream.aggregate_type() {
        UNIQUE_TYPE => {
            let holders = holders(record)?;
            let nobody = holders.is_empty().then_some(Mention::Nobody);
            return Ok(holders.into_iter().map(Mention::Id).chain(nobody).collect());
        }
        PASSES_TYPE => {
            let named = duplicates_in(record)?.into_iter();
            return Ok(named.map(Mention::Aggregate).collect());
        }
        Claim::TYPE => true,
        BOOKKEEPING_TYPE if effects::home_stream(record)?.aggregate_type() == Claim::TYPE => false,
        _ => return Ok(Vec::new()),
    };
    Ok(match sender(record)? {
        Some(sender) => vec![Mention::Aggregate(sender)],
        None if is_of_claim && fold::last_event::<Claim>(record)? == (ClaimEvent::Released {}) => {
            vec![Mention::Nobody]
        }
        None => Vec::new(),
    })
}

/// The ids that a record of a unique value lists.
pub(super) fn holders(record: &Record) -> Result<Vec<String>, CodecError> {
    let ClaimChange::Listed { holders, .. } = unique::change_of(record)?;
    Ok(holders)
}

/// The aggregate whose effect caused the record. A restore, an inbox and a purge write claims without one.
fn sender(record: &Record) -> Result<Option<StreamName>, CodecError> {
    Ok(effects::section(record)?.cause.and_then(|it| it.source()))
}

/// The positions of a shard's records by the ids that they name.
#[derive(Debug)]
pub(crate) struct Mentions {
    /// How far the log has been read.
    position: u64,
    /// The hash of an id, and a position.
    found: BTreeSet<(u64, u64)>,
    used: Instant,
}

impl Mentions {
    pub(super) fn new() -> Self {
        Self {
            position: 0,
            found: BTreeSet::new(),
            used: Instant::now(),
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.used.elapsed() > SCAN_LIFETIME
    }

    /// Reads the rest of the log. If cancelled, the next call goes on from there.
    pub(super) async fn catch_up(
        &mut self,
        service: &Service,
        shard: ShardId,
    ) -> Result<(), Failure> {
        let journal = &service.journal;
        let (end, mut cursor) = (
            journal.committed_position(shard),
            FeedCursor::after(shard, self.position),
        );
        self.used = Instant::now();
        while self.position < end {
            // The shards of a node take turns, so that they share its rate.
            let _turn = service.reading.lock().await;
            let committed = journal.committed_position(shard);
            let page = journal.fetch_committed(&mut cursor, PAGE_BYTES).await;
            let page = page.map_err(unreadable)?;
            if page.is_empty() {
                return Err(unreadable("the log ends before its committed position"));
            }
            for record in &page {
                let named = mentions(record).map_err(internal)?;
                (self.found).extend(named.iter().map(|it| (it.key(), record.first_position)));
            }
            (self.position, self.used) = (cursor.position(), Instant::now());
            // Pause only while the shard has other work.
            match journal.committed_position(shard) == committed {
                true => tokio::task::yield_now().await,
                false => {
                    tokio::time::sleep(pace(PAGE_BYTES as u64, service.bytes_per_second)).await
                }
            }
        }
        Ok(())
    }

    /// The positions of the records that may name one of `streams`, or [`Mention::Nobody`].
    pub(super) fn of(&self, streams: &[StreamName]) -> BTreeSet<u64> {
        let keys = streams.iter().map(|it| key(it.id()));
        let keys = keys.chain([Mention::Nobody.key()]);
        let found = keys.flat_map(|key| self.found.range((key, 0)..=(key, u64::MAX)));
        found.map(|(_, position)| *position).collect()
    }

    /// Forgets the records with [`Mention::Nobody`], once a purge record removes them.
    pub(super) fn drop_nobodys(&mut self) {
        let key = Mention::Nobody.key();
        let all = (key, 0)..=(key, u64::MAX);
        self.found.extract_if(all, |_| true).for_each(drop);
    }
}
