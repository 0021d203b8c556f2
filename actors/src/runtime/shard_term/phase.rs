//! A shard's `Phase` (such as standby or sealed) during a leader's term, and the requests that each phase allows.

use std::sync::atomic::Ordering;

use tokio::sync::watch;

use super::Services;
use crate::api::names::{ShardId, StreamName};
use crate::api::request::Failure;
use crate::format::codec::CodecError;
use crate::format::phase::{Phase, phase_of};
use crate::hidden::Reads;
use crate::runtime::admission::Access;

/// The shard's `Phase` during one leader term. It is constant, because a phase change ends the term.
#[derive(Debug)]
pub(crate) struct TermPhase {
    pub(crate) current: Phase,
    /// The sequence number of the record that set `current`; 0 if there is no such record.
    pub(crate) sequence: u64,
    /// Present if `current` is sealed only because the node is held.
    hold: Option<watch::Receiver<bool>>,
}

impl TermPhase {
    /// The phase of a fully applied log that ends at `last_position`.
    pub(crate) fn load(
        services: &Services,
        shard: ShardId,
        last_position: u64,
    ) -> Result<Self, CodecError> {
        let record = services.journal.last_phase_change(shard);
        let current = match record.as_ref().map(phase_of).transpose()?.flatten() {
            Some(stored) => stored,
            None if services.is_standby.load(Ordering::Acquire) && last_position == 0 => {
                Phase::Unfounded
            }
            None => Phase::default(),
        };
        let (current, hold) = match current {
            Phase::Serving { seal, promotion } if *services.is_held.borrow() => {
                let seal = seal + 1;
                (
                    Phase::Sealed { seal, promotion },
                    Some(services.is_held.clone()),
                )
            }
            other => (other, None),
        };
        let sequence = record.map_or(0, |it| it.first_sequence);
        Ok(Self {
            current,
            sequence,
            hold,
        })
    }

    /// Completes when the hold that seals this term ends, which must end the term. Without one, never completes.
    pub(crate) fn released(&self) -> impl Future<Output = ()> + use<> {
        let hold = self.hold.clone();
        async move {
            if let Some(mut hold) = hold
                && hold.wait_for(|is_held| !is_held).await.is_ok()
            {
                return;
            }
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn require_serving(&self) -> Result<(), Failure> {
        match self.current {
            Phase::Serving { .. } | Phase::Drill(_) => Ok(()),
            Phase::Sealed { .. } => Err(Failure::sealed()),
            Phase::Unfounded | Phase::Standby(_) => Err(Failure::standby()),
        }
    }

    /// Fails unless the request may reach the stream's actor.
    #[inline]
    pub(crate) fn admit(&self, stream: &StreamName, access: Access) -> Result<(), Failure> {
        if self.current.is_serving() || self.exempts(stream, access) {
            return Ok(());
        }
        self.require_serving()
    }

    #[cold]
    fn exempts(&self, stream: &StreamName, access: Access) -> bool {
        let reads = match stream.hidden_type() {
            Some(it) => it.reads,
            None if stream.is_hidden() => Reads::Sealed,
            None => Reads::Serving,
        };
        match (&self.current, access) {
            (Phase::Unfounded, _) => false,
            (_, Access::Write) => reads == Reads::Always,
            (Phase::Standby(_), Access::Read | Access::Lookup) => reads >= Reads::Standby,
            (_, Access::Read | Access::Lookup) => reads >= Reads::Sealed,
        }
    }
}
