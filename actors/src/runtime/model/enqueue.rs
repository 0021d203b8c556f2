//! Admits a request to its aggregate's mailbox: finds the type's code and the shard's term, takes permits, and waits
//! for room in memory.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::{CommandModel, shutting_down};
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::hidden::{self, PASSES_TYPE, UNIQUE_TYPE};
use crate::runtime::activations::queue::ActivationPermit;
use crate::runtime::admission::{Access, Permit};
use crate::runtime::sequencer::Reply;
use crate::runtime::shard::ShardHandle;
use crate::runtime::shard_term::{ShardTerm, overloaded};
use crate::runtime::types::{AnswerReceiver, DynType, unknown_type};

/// How long a request waits for passivation to make room.
const PASSIVATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the stream holds the claim of a unique value, or the progress of claiming the values of existing
/// aggregates. Commands wait for these streams while holding their own actors and permits. So requests to
/// these streams must not be blocked by a limit that the waiting commands can exhaust.
fn enforces_uniqueness(stream: &StreamName) -> bool {
    // Check the first byte before splitting the name, because this runs for every request.
    stream.is_hidden() && matches!(stream.aggregate_type(), UNIQUE_TYPE | PASSES_TYPE)
}

/// A request that may enter its aggregate's mailbox.
pub(super) struct Admitted<'a> {
    shard_term: Arc<ShardTerm>,
    dyn_type: Cow<'a, Arc<DynType>>,
    reply: Reply,
    receiver: AnswerReceiver,
    /// Held until the request is in the mailbox, so later ones cannot overtake it.
    _turn: Option<ActivationPermit>,
}

impl Admitted<'_> {
    /// Calls `enter` to put the request in the mailbox. Returns the receiver of its answer, and the `ShardTerm`.
    pub(super) fn enter(
        self,
        enter: impl FnOnce(&DynType, &Arc<ShardTerm>, Reply),
    ) -> (AnswerReceiver, Arc<ShardTerm>) {
        enter(&self.dyn_type, &self.shard_term, self.reply);
        (self.receiver, self.shard_term)
    }
}

impl CommandModel {
    /// Takes a permit for a request that this node forwards to the leader, since the request counts as in flight
    /// here too. The caller must check for shutdown. This function does not, because a stopping node still
    /// finishes the requests that it has begun.
    ///
    /// # Errors
    /// When no permit is free.
    pub fn admit_elsewhere(
        &self,
        stream: &StreamName,
        access: Access,
        bytes: usize,
    ) -> Result<Permit, Failure> {
        let services = &self.0.services;
        services
            .admission
            .admit_with(
                self.handle(stream)?.load(),
                access,
                bytes,
                enforces_uniqueness(stream),
            )
            .and_then(|mut permit| permit.enter_elsewhere(stream).map(|()| permit))
            .map_err(|exhausted| overloaded(services, exhausted))
    }

    pub(super) async fn admit(
        &self,
        kind: &str,
        stream: &StreamName,
        term: Option<u64>,
        bytes: usize,
        access: Access,
    ) -> Result<Admitted<'_>, Failure> {
        let dyn_type = self.dyn_type(kind, stream).map_err(|failure| {
            // If the shard is sealed or on standby, report that instead of the failed type lookup. A standby may lack
            // the types of the cluster that it copies.
            let serving = self.serving(stream).ok();
            let refusal = serving.and_then(|(_, it)| it.phase.admit(stream, access).err());
            refusal.unwrap_or(failure)
        })?;
        let (shard_term, permit) = self.admit_to_shard(stream, term, bytes, access)?;
        let turn = if self.must_queue(&shard_term, stream) {
            // Boxed to keep the common path's future small.
            Some(Box::pin(self.wait_for_room(&shard_term, stream)).await?)
        } else {
            None
        };
        let (reply, receiver) = Reply::new(permit);
        Ok(Admitted {
            shard_term,
            dyn_type,
            reply,
            receiver,
            _turn: turn,
        })
    }

    /// Takes a node permit and a shard permit. Fails unless this node leads the stream's shard in `term`, and the
    /// shard's `Phase` allows the request.
    pub(super) fn admit_to_shard(
        &self,
        stream: &StreamName,
        term: Option<u64>,
        bytes: usize,
        access: Access,
    ) -> Result<(Arc<ShardTerm>, Permit), Failure> {
        let (handle, shard_term) = self.serving(stream)?;
        if term.is_some_and(|term| term != shard_term.term()) {
            return Err(Failure::new(
                FailureKind::NoLeader,
                "the shard's leader changed; nothing was stored",
            ));
        }
        shard_term.phase.admit(stream, access)?;
        let services = &self.0.services;
        let permit = services
            .admission
            .admit_with(handle.load(), access, bytes, enforces_uniqueness(stream))
            .map_err(|exhausted| overloaded(services, exhausted))?;
        Ok((shard_term, permit))
    }

    /// Whether a request must [wait for room](Self::wait_for_room) in memory, either because the node is at its
    /// limit of aggregates, or because earlier requests for the same stream are still waiting.
    pub(super) fn must_queue(&self, shard_term: &ShardTerm, stream: &StreamName) -> bool {
        let services = &self.0.services;
        let has_room = services.resident() < services.hard_bound()
            || shard_term.is_resident(stream)
            || enforces_uniqueness(stream);
        !has_room || services.turns.is_taken(stream)
    }

    pub(super) async fn wait_for_room(
        &self,
        shard_term: &ShardTerm,
        stream: &StreamName,
    ) -> Result<ActivationPermit, Failure> {
        let services = &self.0.services;
        let room = async {
            let turn = services.turns.take(stream).await;
            loop {
                let notified = services.room.notified();
                if shard_term.is_resident(stream) {
                    return turn;
                }
                if services.resident() < services.hard_bound() {
                    // Wake the next waiter, since there may be room for it too. It checks again after this request is
                    // in the aggregate's mailbox.
                    services.room.notify_one();
                    return turn;
                }
                services.over_limit.notify_one();
                notified.await;
            }
        };
        tokio::time::timeout(PASSIVATION_TIMEOUT, room)
            .await
            .map_err(|_| {
                services.metrics.overloaded.increment(1);
                Failure::new(
                    FailureKind::Overloaded,
                    "the node is at its limit of aggregates in memory, and all are in use",
                )
            })
    }

    /// Looks up an aggregate type's code. Except for hidden types, fails until the code has been checked against
    /// the shapes of the stored events.
    pub(super) fn dyn_type(
        &self,
        name: &str,
        stream: &StreamName,
    ) -> Result<Cow<'_, Arc<DynType>>, Failure> {
        let dyn_type = match self.0.types.dyn_type(name) {
            Some(dyn_type) => Cow::Borrowed(dyn_type),
            None => Cow::Owned(self.deployed(name, stream)?),
        };
        if !hidden::is_hidden(name) {
            self.0.types.shapes().check()?;
        }
        Ok(dyn_type)
    }

    /// Looks up the code of a module's type for [`Self::dyn_type`]. This must run on the shard's leader, because only the
    /// leader knows which module revision the shard requires.
    fn deployed(&self, name: &str, stream: &StreamName) -> Result<Arc<DynType>, Failure> {
        let serving = self.serving(stream);
        if let Ok((_, term)) = &serving {
            term.check_revision()?;
        }
        match self.current_types().dyn_type(name) {
            Some(dyn_type) => serving.map(|_| Arc::clone(dyn_type)),
            None if self.revisions().is_followed() => {
                Err(serving.err().unwrap_or_else(|| unknown_type(name)))
            }
            None => Err(unknown_type(name)),
        }
    }

    pub(super) fn serving(
        &self,
        stream: &StreamName,
    ) -> Result<(&ShardHandle, Arc<ShardTerm>), Failure> {
        if self.is_stopping() {
            return Err(shutting_down());
        }
        let handle = self.handle(stream)?;
        if let Some(shard_term) = handle.serving() {
            return Ok((handle, shard_term));
        }
        Err(match handle.refusal() {
            Some(reason) => Failure::new(FailureKind::NotReady, reason),
            None => Failure::new(
                FailureKind::NoLeader,
                format!(
                    "shard {} has no leader now; nothing was stored",
                    handle.shard()
                ),
            ),
        })
    }

    fn handle(&self, stream: &StreamName) -> Result<&ShardHandle, Failure> {
        self.shard(self.layout().shard_of(stream)).ok_or_else(|| {
            Failure::new(
                FailureKind::Internal,
                "this node does not know the aggregate's shard",
            )
        })
    }
}
