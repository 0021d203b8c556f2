//! Decides a transaction and appends its records, with exclusive access to its participants' states.
//!
//! The states are held while an engine decides and unique values are reserved, but are released before the fsync. Later commands
//! may therefore build on the transaction's uncommitted events.

use std::any::Any;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::value::RawValue;

use super::blocking::Stopwatch;
use super::keys::{PendingKey, principal_hash};
use super::lending::TransactionRequest;
use super::live::{LentState, Plan};
use super::message::Key;
use super::request::{Request, circumstances};
use super::room::check_room;
use crate::api::metadata::Metadata;
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Answer, Failure};
use crate::api::transaction::members::{Aborted, AnyCommand, Members, internal};
use crate::api::unique::value_taken;
use crate::format::effects::StoredEffect;
use crate::format::effects::transactions::{name_in, receipt_fingerprint};
use crate::format::group::{Header, Item};
use crate::format::idempotency::Fingerprint;
use crate::format::lasting::Receipt;
use crate::format::record::CommandMetadata;
use crate::hidden::Space;
use crate::runtime::sequencer::NewRecord;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::transaction::{TransactionAnswer, TransactionReply, summary, without_events};
use crate::runtime::types::Prepared;
use crate::runtime::unique::{self, Gain, Verdict};

/// A transaction that is being decided.
struct Decision<'a> {
    term: &'a ShardTerm,
    /// The request, in the form stored in the transaction's header record.
    request: Request<'a>,
    /// A copy of the idempotency key that goes into the participants' records, and that the journal does not index. If
    /// an effect sent the transaction, it also carries that effect's `Cause`.
    member_key: Key,
    /// The participating aggregates, in order, which their actors have handed over to the transaction. Never empty.
    lent_states: &'a mut [Box<LentState>],
    /// The index of the participant that stores the idempotency key.
    key_participant: usize,
    home: StreamName,
    /// The first participant's sequence number before the transaction.
    home_sequence: u64,
    time_us: i64,
    /// The sequencer's number for the newest record in any participant's state. A reply must wait until that record is
    /// committed.
    ticket: u64,
    /// The highest log position of any participant's state.
    position: Position,
    results: Vec<Accepted>,
    /// The results, in the form stored in the transaction's header record.
    items: Vec<Item>,
    /// The participant of each accepted command.
    command_targets: Vec<usize>,
    members: Vec<Member>,
    records: Vec<NewRecord>,
}

/// What to report to a participant once its record is appended.
struct Member {
    participant: usize,
    event_count: u32,
    effects: Vec<StoredEffect>,
}

/// Decides a transaction, appends its events, and hands the reply to the sequencer. `lent_states` must hold the
/// state of every participant.
pub(super) async fn decide(
    term: &ShardTerm,
    request: &TransactionRequest,
    mut prepared: Prepared,
    lent_states: &mut [Box<LentState>],
    reply: TransactionReply,
) {
    // Mark each participant as busy with a decision, which also drops the state cached for reads. As for a single
    // command, the mark must be set before the clock is read, and kept until the records are appended.
    let occupancies: Vec<_> = lent_states
        .iter()
        .map(|it| Arc::clone(it.occupancy()))
        .collect();
    let _deciding: Vec<_> = occupancies.iter().map(|it| it.decide()).collect();
    let mut decision = Decision::new(term, request, lent_states);
    let mut turn = None;
    if let Some(transaction) = prepared.in_module()
        && let Some(input) = transaction.batch_input(&decision)
    {
        turn = Box::pin(transaction.join_batch(input, &term.services().revisions)).await;
    }
    let is_rust = request.revision.is_none()
        && decision
            .lent_states
            .iter()
            .all(|it| it.revision().is_none());
    let stopwatch = is_rust.then(|| Stopwatch::start(None, &request.name));
    let mut decided = prepared.decide(&mut decision);
    drop((stopwatch, turn));
    if decided.is_ok() && decision.lent_states.iter().any(|it| it.has_unique()) {
        decided = Box::pin(decision.claim()).await;
    }
    let header = match decided {
        Ok(()) => decision.header(),
        Err(aborted) => Err(decision.abort(*aborted)),
    };
    match header {
        Ok(Some(header)) => decision.append(header, reply),
        Ok(None) => decision.answer_without_storing(reply),
        Err(answer) => reply.refuse(term.sequencer(), decision.ticket, *answer),
    }
}

impl<'a> Decision<'a> {
    fn new(
        term: &'a ShardTerm,
        request: &'a TransactionRequest,
        lent_states: &'a mut [Box<LentState>],
    ) -> Self {
        let mut time_us = term.services().clock.now().as_microsecond();
        let (mut ticket, mut number) = (0_u64, 0_u64);
        for progress in lent_states.iter().map(|lent| lent.progress()) {
            time_us = time_us.max(progress.last_time_us);
            ticket = ticket.max(progress.ticket);
            number = number.max(progress.position);
        }
        let origin = request.origin.as_deref();
        Self {
            term,
            request: Request {
                name: &request.name,
                key: &request.key,
                fingerprint: request.fingerprint,
                representation: request.representation,
                dry_run: request.dry_run,
                traceparent: request.traceparent.as_deref().unwrap_or_default(),
                circumstances: origin.map(circumstances).unwrap_or_default(),
                group_time_us: Some(time_us),
            },
            member_key: Key {
                lasting: request.key.lasting.clone().filter(|it| it.cause.is_some()),
                ..request.key.unindexed()
            },
            key_participant: request.key_participant,
            home: lent_states[0].stream().clone(),
            home_sequence: lent_states[0].progress().sequence,
            lent_states,
            time_us,
            ticket,
            position: Position {
                shard: term.shard(),
                number,
            },
            results: Vec::new(),
            items: Vec::new(),
            command_targets: Vec::new(),
            members: Vec::new(),
            records: Vec::new(),
        }
    }

    /// What a participant's command stores of the request. An effect takes metadata only to its own module's aggregates.
    fn circumstances_for(&self, participant: usize) -> CommandMetadata<'a> {
        let all = self.request.circumstances;
        if all.pairs.is_empty() || !self.member_key.is_of_effect() {
            return all;
        }
        let kind = self.lent_states[participant].stream().aggregate_type();
        let name = name_in(self.request.name).unwrap_or_default();
        let types = self.term.services().types();
        match types.is_some_and(|it| it.is_with_transaction(kind, name)) {
            true => all,
            false => all.without_pairs(),
        }
    }

    fn push_result(&mut self, participant: usize, result: Accepted) {
        self.items.push(Item {
            participant,
            sequence_number: result.sequence_number,
            event_count: result.events.len() as u32,
        });
        self.results.push(result);
    }

    /// Claims the unique values that the transaction adds to its participants.
    async fn claim(&mut self) -> Result<(), Box<Aborted>> {
        let (term, mut gains) = (self.term, Vec::new());
        let failed = |failure| Aborted::whole(Answer::Failed(failure));
        for lent in self.lent_states.iter_mut() {
            gains.extend(lent.take_gains(term));
        }
        if gains.is_empty() {
            return Ok(());
        }
        let mut participants = Vec::new();
        // Check the new unique values against the other participants' resulting states. This lets one transaction move
        // a value from one participant to another.
        for lent in self.lent_states.iter() {
            let stream = lent.stream();
            let is_rival = |it: &&Gain| {
                it.holder != *stream && it.code.aggregate_type == stream.aggregate_type()
            };
            let mut rivals = gains.iter().filter(is_rival).peekable();
            if rivals.peek().is_some() {
                // If a participant's unique values cannot be computed, leave it out of `participants`. The values that
                // it has reserved then cannot move to another participant.
                let Some(values) = lent.unique_values().map_err(failed)? else {
                    continue;
                };
                if let Some(gain) = rivals.find(|it| values.contains(&it.value)) {
                    return Err(self.taken(gain));
                }
            }
            participants.push(stream.clone());
        }
        let verdict = unique::take(term, &gains, &participants, self.request.dry_run).await;
        let mut claims = match verdict.map_err(failed)? {
            Verdict::Granted(claims) => claims,
            Verdict::Taken(index) => return Err(self.taken(&gains[index])),
        };
        for record in std::mem::take(&mut self.records) {
            let own = gains
                .iter()
                .zip(&mut claims)
                .filter(|(gain, _)| gain.holder == record.stream);
            let positions = own.filter_map(|(_, claim)| claim.take()).collect();
            self.records
                .push(unique::depend_on(record, positions).map_err(failed)?);
        }
        Ok(())
    }

    /// Builds a `value-taken` rejection, and attributes it to the last command that changed the claiming aggregate.
    fn taken(&self, gain: &Gain) -> Box<Aborted> {
        let is_cause = |it: &Accepted| it.stream == gain.holder && !it.events.is_empty();
        let index = self.results.iter().rposition(is_cause);
        Box::new(Aborted {
            item: index.map(|index| (index, gain.holder.clone())),
            answer: value_taken(&gain.value.name),
        })
    }

    fn abort(&self, aborted: Aborted) -> Box<TransactionAnswer> {
        let Aborted { item, answer } = aborted;
        if matches!(answer, Answer::Rejected { .. }) {
            let metrics = &self.term.services().transaction_metrics;
            metrics.rejected.increment(1);
        }
        Box::new(TransactionAnswer::Aborted { item, answer })
    }

    /// Builds the transaction's header record. Returns `None` for a dry run, or if there are no events to store.
    fn header(&mut self) -> Result<Option<NewRecord>, Box<TransactionAnswer>> {
        if self.records.is_empty() {
            return Ok(None);
        }
        let failed = |failure| Box::new(TransactionAnswer::Failed(failure));
        if self.request.key.lasting.is_some() {
            let home = self.lent_states[self.key_participant].stream();
            let receipt = self
                .request
                .group_receipt(home, &self.records, self.time_us);
            let receipt = receipt.map_err(|error| failed(internal(error.to_string())))?;
            self.records.push(receipt);
        }
        let header = Header {
            participants: self
                .lent_states
                .iter()
                .map(|it| it.stream().clone())
                .collect(),
            home_sequence: self.home_sequence,
            members: self.records.len() as u32,
            items: std::mem::take(&mut self.items),
        };
        let header = self.request.header(&header, &self.records[0]);
        let header = header.map_err(|error| failed(internal(error.to_string())))?;
        let members: usize = self.records.iter().map(|it| it.draft.weight()).sum();
        let bytes = header.draft.weight() + members;
        let limit = self.term.services().limits.max_record_bytes;
        if bytes > limit {
            return Err(Box::new(TransactionAnswer::TooLarge { bytes, limit }));
        }
        if self.request.dry_run {
            return Ok(None);
        }
        check_room(self.term, Space::Ordinary).map_err(failed)?;
        Ok(Some(header))
    }

    /// Replies to a dry run, or to a transaction that produced no events.
    fn answer_without_storing(mut self, reply: TransactionReply) {
        self.count_accepted();
        for result in &mut self.results {
            result.created = false;
        }
        let answer = Answer::Accepted(summary(&self.home, self.position));
        let reply = reply.accept(self.results.into());
        self.term.sequencer().read_after(self.ticket, answer, reply);
    }

    fn append(self, header: NewRecord, reply: TransactionReply) {
        self.count_accepted();
        let term = self.term;
        let results: Arc<[Accepted]> = self.results.into();
        let appended = term.sequencer().append_group(
            std::iter::once(header).chain(self.records),
            summary(&self.home, self.position),
            reply.accept(Arc::clone(&results)),
        );
        let Some((ticket, accepted)) = appended else {
            return;
        };
        let events: u64 = self
            .members
            .iter()
            .map(|it| u64::from(it.event_count))
            .sum();
        let has_receipt = self.request.key.lasting.is_some();
        let mut position = ticket.last_position - events - u64::from(has_receipt);
        for member in self.members {
            position += u64::from(member.event_count);
            let lent = &mut self.lent_states[member.participant];
            lent.note_appended(&member.effects, position);
        }
        for lent in self.lent_states.iter_mut() {
            lent.keep(term, ticket.number);
        }
        let mut key = PendingKey {
            hash: self.request.key.hash,
            remembered: self.request.key.remembered,
            fingerprint: self.request.fingerprint,
            principal: principal_hash(self.request.circumstances.principal),
            request_id: self.request.key.request_id,
            ticket: ticket.number,
            accepted,
            results: Some(results),
        };
        let home = &mut self.lent_states[self.key_participant];
        if has_receipt {
            key.fingerprint = receipt_fingerprint(
                self.request.name,
                &self.request.fingerprint,
                self.request.key.event_checksum(),
            );
            key.accepted = Receipt::of_group(home.stream()).reply(key.accepted.position);
        }
        home.keys().push(key);
    }

    fn count_accepted(&self) {
        let metrics = &self.term.services().transaction_metrics;
        metrics.accepted.increment(1);
        for &participant in &self.command_targets {
            self.lent_states[participant]
                .metrics()
                .accepted
                .increment(1);
        }
    }
}

impl Members for Decision<'_> {
    fn now(&self) -> Timestamp {
        Timestamp::from_microsecond(self.time_us).unwrap_or_default()
    }

    fn principal(&self) -> Option<&str> {
        Some(self.request.circumstances.principal).filter(|name| !name.is_empty())
    }

    fn occurred_at(&self) -> Option<Timestamp> {
        self.request.circumstances.occurred_at()
    }

    fn metadata(&self) -> Metadata<'_> {
        self.request.circumstances.pairs
    }

    fn state(&self, participant: usize) -> &dyn Any {
        self.lent_states[participant].state()
    }

    fn state_json(&self, participant: usize) -> Result<Box<RawValue>, Failure> {
        self.lent_states[participant].state_json()
    }

    fn sequence_number(&self, participant: usize) -> u64 {
        self.lent_states[participant].progress().sequence
    }

    fn send(
        &mut self,
        participant: usize,
        name: &str,
        command: AnyCommand,
    ) -> Result<(), Box<Answer>> {
        let request = Request {
            name,
            key: &self.member_key,
            // Retries are never compared with this fingerprint. But if an effect sent the transaction, each record
            // needs a different fingerprint, so that it gets its own saga step id.
            fingerprint: match self.member_key.is_of_effect() {
                true => Fingerprint::of_bytes(
                    &self.items.len().to_string(),
                    &self.request.fingerprint.exact,
                ),
                false => Fingerprint::NONE,
            },
            representation: self.request.representation,
            // Apply the events even in a dry run, because the transaction's later items must see them. The whole dry
            // run is rolled back at the end.
            dry_run: false,
            traceparent: self.request.traceparent,
            circumstances: self.circumstances_for(participant),
            group_time_us: self.request.group_time_us,
        };
        let lent = &mut self.lent_states[participant];
        let result = match lent.plan(self.term, command, &request) {
            Plan::Store(record, result, effects) => {
                self.members.push(Member {
                    participant,
                    event_count: record.draft.event_count,
                    effects,
                });
                self.records.push(record);
                result
            }
            Plan::Answer(Answer::Accepted(result)) => result,
            Plan::Answer(answer) => {
                if matches!(answer, Answer::Rejected { .. }) {
                    lent.metrics().rejected.increment(1);
                }
                return Err(Box::new(answer));
            }
        };
        self.push_result(participant, result);
        self.command_targets.push(participant);
        Ok(())
    }

    fn observe(&mut self, participant: usize) {
        let lent = &self.lent_states[participant];
        let result = without_events(lent.stream(), lent.progress().sequence, self.position);
        self.push_result(participant, result);
    }
}
