//! Reads what the journal knows about a command before it is decided, so that deciding never waits.

use super::message::Key;
use crate::api::names::StreamName;
use crate::format::record::Record;
use crate::replay::ports::JournalError;
use crate::runtime::shard_term::ShardTerm;

/// What a command needs from the journal.
pub(super) struct Lookup<'a> {
    /// Hashes of the idempotency key's quoted and unquoted forms.
    hashes: [Option<u128>; 2],
    /// The name of the timer that sent the command, if one did.
    timer: Option<&'a str>,
    /// The position that the index must reach to show the aggregate's current timers.
    timers_position: u64,
    /// Whether the command erases an aggregate without events.
    erases_empty: bool,
}

/// The result of a [`Lookup`].
#[derive(Default)]
pub(super) struct Stored {
    /// The records of earlier commands with the same key.
    pub(super) records: Vec<Record>,
    /// The sequence number and effect number of the pending timer that `Lookup::timer` names.
    pub(super) timer: Option<(u64, u32)>,
    /// Whether an aggregate that has no events still has scheduled commands or stored idempotency receipts. Looked up
    /// only when the request is an erasure.
    pub(super) has_requests: bool,
}

impl<'a> Lookup<'a> {
    /// `None` if no lookup is needed.
    pub(super) fn of(
        key: &'a Key,
        hashes: [Option<u128>; 2],
        timers_position: u64,
        erases_empty: bool,
    ) -> Option<Self> {
        let timer = key.timer().map(|(name, _)| name.as_str());
        (erases_empty || timer.is_some() || hashes != [None; 2]).then_some(Self {
            hashes,
            timer,
            timers_position,
            erases_empty,
        })
    }

    pub(super) async fn run(
        self,
        term: &ShardTerm,
        stream: &StreamName,
    ) -> Result<Stored, JournalError> {
        let (services, shard) = (term.services(), term.shard());
        let mut stored = Stored::default();
        for hash in self.hashes.into_iter().flatten() {
            let now = services.clock.now();
            let found = services.journal.fetch_key(shard, stream, hash, now).await?;
            stored.records.extend(found);
        }
        if let Some(name) = self.timer {
            services
                .journal
                .wait_indexed(shard, self.timers_position)
                .await?;
            stored.timer = services.journal.fetch_timer(shard, stream, name).await?;
        }
        if self.erases_empty {
            let released = term.sequencer().released_position();
            services.journal.wait_indexed(shard, released).await?;
            stored.has_requests = services.journal.has_stored_requests(shard, stream).await?;
        }
        Ok(stored)
    }
}
