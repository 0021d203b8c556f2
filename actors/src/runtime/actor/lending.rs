//! Collects the states of a transaction's participants in one place, so that the transaction can be decided.
//!
//! Each participant's actor gets a [`Lend`] in its mailbox, lends its state and waits. The last actor to do so
//! decides the transaction in its own message handler, and hands the states back. A task is spawned only if
//! the decision must wait for an engine or to reserve unique values. No step runs in the caller's task.
//!
//! One module revision must decide the whole transaction. A participant whose code was replaced while it waited
//! reloads its state and lends it again before it handles its next message. If the transaction itself was prepared
//! under an older revision, it is refused here and then prepared again.
//!
//! Invariant: every `Lend` reports to the transaction's `Barrier` exactly once, at the latest when it is
//! dropped, so no participant waits forever.

use std::cell::LazyCell;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::decision;
use super::keys::{Earlier, Keys};
use super::live::LentState;
use super::lookup::Stored;
use super::message::Key;
use super::timers::is_early;
use crate::api::request::{Answer, Failure, Origin};
use crate::format::idempotency::Fingerprint;
use crate::format::record::Record;
use crate::modules::not_installed;
use crate::runtime::sequencer::closed;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::transaction::{TransactionAnswer, TransactionReply};
use crate::runtime::types::Prepared;

/// A transaction's request metadata.
pub(crate) struct TransactionRequest {
    /// The command name stored in the transaction's header.
    pub(crate) name: String,
    /// The body of a command list; `None` for a named transaction.
    pub(crate) list: Option<Bytes>,
    /// The module revision that prepared the transaction, if any.
    pub(crate) revision: Option<u64>,
    pub(crate) key: Key,
    /// The index of the participant that stores the idempotency key. It is 0 unless an effect, timer or inbox sent the
    /// transaction.
    pub(crate) key_participant: usize,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) representation: bool,
    pub(crate) dry_run: bool,
    pub(crate) traceparent: Option<Box<str>>,
    pub(crate) origin: Option<Box<Origin>>,
}

/// Asks one participant for its state.
pub(crate) struct Lend {
    barrier: Arc<Barrier>,
    /// The participant's index.
    place: usize,
    has_arrived: bool,
    /// True until the participant finds the idempotency key unused.
    may_have_key: bool,
}

/// The rendezvous of one transaction's participants.
struct Barrier {
    term: Arc<ShardTerm>,
    request: TransactionRequest,
    /// Taken by the last participant to arrive.
    waiting: Mutex<Option<Waiting>>,
}

struct Waiting {
    prepared: Prepared,
    reply: TransactionReply,
    arrivals: Vec<Option<Arrival>>,
    missing: usize,
    /// Whether any participant may have stored the idempotency key.
    may_have_key: bool,
}

enum Arrival {
    Lent(Box<LentState>),
    /// The participant cannot provide its state. The `u64` is the sequencer's ticket for an append that must commit
    /// before the failure is reported.
    Declined(u64, Failure),
    /// The participant has seen the idempotency key before, with either this request or a conflicting one.
    Answered(Earlier),
}

impl Lend {
    /// Builds one `Lend` per participant, in order. If the aggregate that stores the idempotency key is not a
    /// participant, adds one for that aggregate.
    pub(crate) fn for_all(
        term: Arc<ShardTerm>,
        request: TransactionRequest,
        prepared: Prepared,
        reply: TransactionReply,
    ) -> Vec<Self> {
        let count = prepared.streams().len().max(request.key_participant + 1);
        let barrier = Arc::new(Barrier {
            term,
            request,
            waiting: Mutex::new(Some(Waiting {
                prepared,
                reply,
                arrivals: (0..count).map(|_| None).collect(),
                missing: count,
                may_have_key: false,
            })),
        });
        (0..count).map(|place| barrier.lend(place)).collect()
    }

    /// Returns the request if this participant must look up its idempotency key. `key_participant` always must.
    /// The others must if an earlier attempt may have stored the key with one of them.
    pub(super) fn own_request(&self) -> Option<&TransactionRequest> {
        let request = &self.barrier.request;
        let may_have_moved = !request.key.is_new && request.key.lasting.is_none();
        (self.place == request.key_participant || may_have_moved).then_some(request)
    }

    /// Whether a transaction with a non-expiring idempotency key must be skipped, because it already has an outcome, or
    /// its timer was replaced or is not due. Only the participant that stores the key checks this.
    pub(super) fn must_not_run(&self, keys: &Keys, stored: &Stored) -> bool {
        let key = &self.barrier.request.key;
        key.lasting.is_some()
            && self.own_request().is_some()
            && (keys.contains(key, &stored.records)
                || key.timer().is_some_and(|(_, id)| {
                    stored.timer != Some((id.sequence, id.number))
                        || is_early(&self.barrier.term, key)
                }))
    }

    /// Whether an earlier use of the idempotency key determines the reply. A retry of the same request always gets the
    /// stored reply. A different request is a conflict only if this is the first participant, which stores the key, or
    /// if the two requests differ only in the order of their items.
    pub(super) fn is_answered_by(&self, earlier: &Earlier) -> bool {
        self.place == 0 || earlier.reply.is_some() || earlier.is_reordered
    }

    pub(super) fn key(&self) -> &Key {
        &self.barrier.request.key
    }

    /// Records whether this participant may have stored the transaction's idempotency key. `stored` holds the
    /// participant's journal records under that key.
    pub(super) fn check_key(&mut self, keys: &Keys, stored: &[Record]) {
        self.may_have_key = self.may_have_key && keys.contains(&self.barrier.request.key, stored);
    }

    pub(super) fn grant(mut self, lent: Box<LentState>) {
        self.arrive(Arrival::Lent(lent));
    }

    /// Fails the transaction once the append with this sequencer `ticket` has committed. If another participant has a
    /// stored reply for the idempotency key, that reply is sent instead, unless a participant is erased.
    pub(super) fn decline(mut self, ticket: u64, failure: Failure) {
        self.arrive(Arrival::Declined(ticket, failure));
    }

    pub(super) fn answer_duplicate(mut self, earlier: Earlier) {
        self.arrive(Arrival::Answered(earlier));
    }

    fn arrive(&mut self, arrival: Arrival) {
        self.has_arrived = true;
        let place = self.place;
        let complete = self.barrier.waiting.lock().take_if(|waiting| {
            waiting.arrivals[place] = Some(arrival);
            waiting.may_have_key |= self.may_have_key;
            waiting.missing -= 1;
            waiting.missing == 0
        });
        if let Some(waiting) = complete.and_then(|it| self.barrier.recall_outdated(it)) {
            self.barrier.conclude(waiting);
        }
    }
}

impl Drop for Lend {
    fn drop(&mut self) {
        // The participant's actor stopped before it handled this message.
        if !self.has_arrived {
            self.arrive(Arrival::Declined(0, closed()));
        }
    }
}

impl Barrier {
    /// Hands states with outdated code back to their actors, which reload and lend them again. Returns `waiting` if no
    /// state was outdated.
    fn recall_outdated(self: &Arc<Self>, mut waiting: Waiting) -> Option<Waiting> {
        let types = LazyCell::new(|| self.term.services().types());
        let current = |lent: &LentState| {
            (*types)
                .as_ref()?
                .activated_by(lent.stream().aggregate_type())
        };
        let is_outdated = |arrival: &mut Arrival| match arrival {
            Arrival::Lent(lent) => lent.revision().is_some_and(|own| current(lent) > Some(own)),
            Arrival::Declined(..) | Arrival::Answered(_) => false,
        };
        let mut outdated = Vec::new();
        for (place, arrival) in waiting.arrivals.iter_mut().enumerate() {
            if let Some(Arrival::Lent(lent)) = arrival.take_if(is_outdated) {
                outdated.push((place, lent));
            }
        }
        if outdated.is_empty() {
            return Some(waiting);
        }
        waiting.missing = outdated.len();
        *self.waiting.lock() = Some(waiting);
        for (place, lent) in outdated {
            lent.hand_back(Some(self.lend(place)));
        }
        None
    }

    fn lend(self: &Arc<Self>, place: usize) -> Lend {
        Lend {
            barrier: Arc::clone(self),
            place,
            has_arrived: false,
            may_have_key: !self.request.key.is_new,
        }
    }

    fn conclude(self: &Arc<Self>, waiting: Waiting) {
        let Waiting {
            prepared,
            reply,
            arrivals,
            may_have_key,
            ..
        } = waiting;
        let mut lent_states = Vec::with_capacity(arrivals.len());
        let mut earlier: Option<Earlier> = None;
        let (mut erased, mut declined) = (None, None);
        for arrival in arrivals.into_iter().flatten() {
            match arrival {
                Arrival::Lent(lent) => lent_states.push(lent),
                Arrival::Declined(ticket, failure) if failure.is_erased() => {
                    let failure = match may_have_key {
                        true => failure.with_used_key(),
                        false => failure,
                    };
                    erased = erased.or(Some((ticket, failure)));
                }
                Arrival::Declined(ticket, failure) => {
                    declined = declined.or(Some((ticket, failure)));
                }
                Arrival::Answered(answer) => {
                    // If any participant has the stored reply, it overrides a key conflict reported by the first
                    // participant.
                    earlier = earlier.filter(|it| it.reply.is_some()).or(Some(answer));
                }
            }
        }
        let revisions = &self.term.services().revisions;
        if self
            .request
            .revision
            .is_some_and(|it| it != revisions.number())
        {
            declined = Some((0, not_installed()));
        }
        // Prefer a stored reply to any failure, since the reply stays valid whatever has happened to the
        // participants. But do not send it if a participant is erased, because it would reveal erased events.
        if let Some(earlier) = earlier.filter(|_| erased.is_none()) {
            self.answer_duplicate(earlier, reply);
        } else if let Some((ticket, failure)) = erased.or(declined) {
            let answer = TransactionAnswer::Failed(failure);
            reply.refuse(self.term.sequencer(), ticket, answer);
        } else {
            return self.decide(prepared, lent_states.into(), reply);
        }
        for lent in lent_states {
            lent.hand_back(None);
        }
    }

    fn decide(
        self: &Arc<Self>,
        prepared: Prepared,
        mut lent_states: Box<[Box<LentState>]>,
        reply: TransactionReply,
    ) {
        let barrier = Arc::clone(self);
        let mut deciding = Box::pin(async move {
            decision::decide(
                &barrier.term,
                &barrier.request,
                prepared,
                &mut lent_states,
                reply,
            )
            .await;
            for lent in lent_states {
                lent.hand_back(None);
            }
        });
        if deciding
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
        {
            // If the task panics, it drops the lent states, which restarts the shard.
            tokio::spawn(deciding);
        }
    }

    fn answer_duplicate(&self, earlier: Earlier, reply: TransactionReply) {
        let sequencer = self.term.sequencer();
        let Some((summary, results)) = earlier.reply else {
            return reply.refuse(sequencer, earlier.ticket, TransactionAnswer::KeyReused);
        };
        let metrics = &self.term.services().transaction_metrics;
        metrics.replayed.increment(1);
        let (answer, reply) = (Answer::Accepted(summary), reply.accept(results));
        if self.request.dry_run {
            sequencer.read_after(earlier.ticket, answer, reply);
        } else {
            sequencer.answer_after(earlier.ticket, answer, reply);
        }
    }
}
