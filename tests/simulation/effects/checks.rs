//! What must hold for effects when all have ended, read off the logs.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::domain::customer::CustomerStatus;
use phalanx::domain::transfer::TransferStatus;
use phalanx::domain::{
    Account, AccountEvent, Customer, CustomerEvent, CustomerState, StandingOrder,
    StandingOrderEvent, Transfer, TransferEvent,
};
use phalanx_actors::Aggregate;
use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::effects::{self, Change, PendingEffect, Update};
use phalanx_actors::format::erasure::claims::{is_sparse, is_void};
use phalanx_actors::format::group;
use phalanx_actors::format::record::{Record, RecordView, hash_key};
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_journal::LogEntry;

use super::alarm::{Alarm, Step};
use super::{DAY_S, owns};
use crate::checks::records;
use crate::seeded_rng::Trace;

/// Counts of what a run exercised.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct EffectTally {
    /// Commands sent, excluding timers and replies.
    pub(crate) commands: u32,
    pub(crate) receipts: u32,
    pub(crate) transfers: u32,
    pub(crate) refunds: u32,
    /// Timers of alarms that fired.
    pub(crate) timers: u32,
    /// Timers that were replaced or cancelled.
    pub(crate) dropped_timers: u32,
    /// Claims that were rejected.
    pub(crate) taken_values: u32,
}

struct Checker<'a> {
    trace: &'a Trace,
    /// The workload's records, shard by shard, each in log order.
    records: Vec<&'a Record>,
    tally: EffectTally,
}

/// `days` is how far the clock has jumped.
pub(crate) fn effects_fit(
    trace: &Trace,
    logs: &BTreeMap<ShardId, Vec<LogEntry>>,
    days: i64,
) -> EffectTally {
    let all = logs.values().flat_map(|log| records(log));
    let mut checker = Checker {
        trace,
        records: all.filter(|it| owns(&it.stream) && !is_void(it)).collect(),
        tally: EffectTally::default(),
    };
    checker.streams_have_no_gaps();
    checker.each_effect_has_one_outcome();
    checker.money_is_conserved();
    checker.timers_fire_once();
    checker.schedules_run_in_due_order();
    checker.payments_catch_up(days);
    checker.values_have_one_owner();
    checker.tally
}

impl<'a> Checker<'a> {
    fn expect(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.trace.violated(what());
        }
    }

    /// The events of one type, each with its record.
    fn events<A: Aggregate>(&self) -> Vec<(&'a Record, A::Event)> {
        let mut all = Vec::new();
        for record in &self.records {
            if record.stream.aggregate_type() == A::TYPE {
                let view = RecordView::open(&record.bytes).unwrap();
                for stored in schema_of::<A>().decode_all(&view).unwrap() {
                    all.extend(stored.events().iter().map(|event| (*record, event.clone())));
                }
            }
        }
        all
    }

    fn states<A: Aggregate>(&self) -> BTreeMap<&'a str, A::State> {
        let mut states: BTreeMap<&str, A::State> = BTreeMap::new();
        for (record, event) in self.events::<A>() {
            A::evolve(states.entry(record.stream.id()).or_default(), &event);
        }
        states
    }

    /// Except that a claim skips sequence numbers after a purge.
    fn streams_have_no_gaps(&self) {
        let mut ends: BTreeMap<&StreamName, u64> = BTreeMap::new();
        for record in &self.records {
            let (stream, first) = (&record.stream, record.first_sequence);
            let end = ends.entry(stream).or_default();
            self.expect(
                first == *end + 1 || (first > *end && is_sparse(stream)),
                || format!("{stream}: event {first} follows {end}"),
            );
            *end = record.last_sequence();
        }
    }

    /// Also checks that each effect has its reply, that effects between two aggregates keep their order, and
    /// that none was parked.
    fn each_effect_has_one_outcome(&mut self) {
        let mut by_key: BTreeMap<(StreamName, u128), Vec<&Record>> = BTreeMap::new();
        let mut sent: Vec<PendingEffect> = Vec::new();
        for record in &self.records {
            let home = effects::home_stream(record).unwrap();
            self.tally.receipts += u32::from(home != record.stream && group::members(record) == 0);
            by_key
                .entry((home, record.key_hash))
                .or_default()
                .push(record);
            for change in effects::changes(record).unwrap() {
                match change {
                    Change::Add(effect) if effect.delivery.timer.is_none() => sent.push(*effect),
                    Change::Update(Update::Park(id, reason)) => {
                        self.trace.violated(format!("{id} was parked: {reason}"));
                    }
                    Change::Add(_) | Change::Cancel(..) | Change::Update(_) => {}
                }
            }
        }
        let stored = |stream: &StreamName, key: &str| {
            let found = by_key.get(&(stream.clone(), hash_key(key)));
            found.map_or(&[][..], Vec::as_slice)
        };
        let mut lanes = BTreeMap::new();
        for PendingEffect {
            id,
            delivery,
            time_us,
            ..
        } in &sent
        {
            self.tally.commands += 1;
            let key = effects::delivery_key(id, *time_us);
            let outcomes = stored(&delivery.target, &key);
            let [outcome] = outcomes else {
                self.trace
                    .violated(format!("{id} has {} outcomes", outcomes.len()));
                continue;
            };
            let before = lanes.insert((&id.source, &delivery.target), outcome.first_position);
            self.expect(before < Some(outcome.first_position), || {
                format!(
                    "{id} has overtaken an earlier effect for {}",
                    delivery.target
                )
            });
            let replies = stored(&id.source, &effects::reply_key(&key)).len();
            // The samples ask for both replies or for none.
            self.expect(replies == usize::from(delivery.done.is_some()), || {
                format!("{id} has {replies} replies")
            });
        }
    }

    /// Also: every transfer has ended.
    fn money_is_conserved(&mut self) {
        let mut expected: BTreeMap<String, i64> = BTreeMap::new();
        let mut add =
            |account: &str, cents| *expected.entry(account.to_owned()).or_default() += cents;
        for (record, event) in self.events::<Account>() {
            if let AccountEvent::MoneyDeposited { amount_cents, .. } = event
                && effects::section(record).unwrap().cause.is_none()
            {
                add(record.stream.id(), amount_cents);
            }
        }
        for (id, transfer) in self.states::<Transfer>() {
            self.tally.transfers += 1;
            match transfer.status {
                TransferStatus::Completed => {
                    add(&transfer.from, -transfer.amount_cents);
                    add(&transfer.to, transfer.amount_cents);
                }
                TransferStatus::Escalated => add(&transfer.from, -transfer.amount_cents),
                TransferStatus::Refunded => self.tally.refunds += 1,
                TransferStatus::Failed => {}
                _ => self
                    .trace
                    .violated(format!("transfer {id} has not ended: {transfer:?}")),
            }
        }
        let accounts = self.states::<Account>().into_iter();
        let balances = accounts.map(|(id, account)| (id.to_owned(), account.balance_cents));
        let mut balances: BTreeMap<String, i64> = balances.collect();
        balances.retain(|_, cents| *cents != 0);
        expected.retain(|_, cents| *cents != 0);
        self.expect(balances == expected, || {
            format!("money is not conserved: the balances are {balances:?}, not {expected:?}")
        });
    }

    /// Each timer fires once, not before its time, unless it was replaced or cancelled first.
    fn timers_fire_once(&mut self) {
        let mut pending: BTreeMap<(&str, String), (u64, i64)> = BTreeMap::new();
        for (record, step) in self.events::<Alarm>() {
            let alarm = record.stream.id();
            let dropped = match step {
                Step::Set { name, due_us } => {
                    pending.insert((alarm, name), (record.first_sequence, due_us))
                }
                Step::Cancel { name } => pending.remove(&(alarm, name)),
                Step::Ring { name, set_by } => {
                    self.tally.timers += 1;
                    let (timer, now_us) = (pending.remove(&(alarm, name)), record.time_us);
                    let is_due = timer.is_some_and(|(by, due_us)| by == set_by && due_us <= now_us);
                    self.expect(is_due, || {
                        format!(
                            "alarm {alarm}: timer {set_by} fired at {now_us}; pending was {timer:?}"
                        )
                    });
                    None
                }
                Step::Notify { .. } | Step::Note {} | Step::Book { .. } => None,
            };
            self.tally.dropped_timers += u32::from(dropped.is_some());
        }
        self.expect(pending.is_empty(), || {
            format!("timers never fired: {pending:?}")
        });
    }

    /// Each schedule runs once, and never overtakes one that is due earlier and was stored in time.
    fn schedules_run_in_due_order(&self) {
        let changes = self
            .records
            .iter()
            .flat_map(|it| effects::changes(it).unwrap());
        let mut pending = BTreeMap::new();
        for change in changes {
            if let Change::Add(effect) = change
                && effect.id.source.aggregate_type() == SCHEDULE_TYPE
                && let Some(timer) = &effect.delivery.timer
            {
                let times = (timer.due_us, effect.time_us, effect.position);
                pending.insert(effect.id.source.id().to_owned(), times);
            }
        }
        for (record, step) in self.events::<Alarm>() {
            let Step::Book { schedule } = step else {
                continue;
            };
            let Some((due_us, stored_us, position)) = pending.remove(&schedule) else {
                return self.trace.violated(format!("{schedule} ran twice"));
            };
            self.expect(due_us <= record.time_us, || format!("{schedule} is early"));
            // Schedules with a delay of a day were all stored before any of them was due.
            let is_far = |due_us: i64, stored_us: i64| due_us - stored_us >= DAY_S * 1_000_000;
            let overtaken = pending.iter().find(|(_, other)| {
                let are_far = is_far(due_us, stored_us) && is_far(other.0, other.1);
                other.0 < due_us && (other.2 < position || are_far)
            });
            self.expect(overtaken.is_none(), || {
                format!("{schedule}, due at {due_us}, has overtaken {overtaken:?}")
            });
        }
        self.expect(pending.is_empty(), || {
            format!("schedules never ran: {pending:?}")
        });
    }

    /// The standing order has paid once for each day.
    fn payments_catch_up(&self, days: i64) {
        let events = self.events::<StandingOrder>();
        let Some((start, _)) = events.first() else {
            return;
        };
        let mut paid = Vec::new();
        for (record, event) in &events {
            if let StandingOrderEvent::PaymentStarted { number, due } = event {
                let due_us = due.as_microsecond();
                self.expect(due_us <= record.time_us, || {
                    format!("payment {number} is early")
                });
                paid.push(due_us - start.time_us);
            }
        }
        let expected: Vec<i64> = (1..=days).map(|day| day * DAY_S * 1_000_000).collect();
        let transfers = self
            .events::<Transfer>()
            .into_iter()
            .filter(|(record, event)| {
                record.stream.id().contains('.')
                    && matches!(event, TransferEvent::TransferStarted { .. })
            });
        let transfers = transfers.count();
        self.expect(paid == expected && transfers == paid.len(), || {
            format!(
                "in {days} days, payments were due after {paid:?} us, with {transfers} transfers"
            )
        });
    }

    /// At no time do two registered customers have one address, and in the end each holds exactly one claim.
    fn values_have_one_owner(&mut self) {
        let mut events = self.events::<Customer>();
        // All nodes have the same clock.
        events.sort_by_key(|(record, _)| record.time_us);
        let mut customers: BTreeMap<String, CustomerState> = BTreeMap::new();
        let is_registered = |state: &CustomerState| state.status == CustomerStatus::Registered;
        for (record, event) in events {
            self.tally.taken_values += u32::from(matches!(
                event,
                CustomerEvent::RegistrationRejected {} | CustomerEvent::EmailChangeRejected {}
            ));
            Customer::evolve(
                customers.entry(record.stream.to_string()).or_default(),
                &event,
            );
            let mut registered = customers.values().filter(|state| is_registered(state));
            let mut emails = BTreeSet::new();
            let is_unique = registered.all(|state| emails.insert(state.email.to_lowercase()));
            self.expect(is_unique, || {
                format!("an address has two owners: {customers:?}")
            });
        }
        let mut claims = BTreeMap::new();
        for (record, event) in self.events::<Claim>() {
            match event {
                ClaimEvent::Claimed { owner } => claims.insert(record.stream.id(), owner),
                ClaimEvent::Released {} => claims.remove(record.stream.id()),
            };
        }
        for (name, state) in &customers {
            let held = claims.values().filter(|owner| *owner == name).count();
            let has_ended =
                state.status != CustomerStatus::Pending && state.requested_email.is_none();
            self.expect(
                has_ended && held == usize::from(is_registered(state)),
                || format!("{name} holds {held} claims: {state:?}"),
            );
        }
    }
}
