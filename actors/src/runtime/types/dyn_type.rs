//! The model's type-erased interface to a registered aggregate type.

use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use ractor::ActorCell;
use tokio::sync::oneshot;

use super::contents;
use super::{CommandSchemas, SchemaError, Sender, TypeDescription, VariantDescription};
use crate::api::effects::guard::{Guard, GuardError, Stop};
use crate::api::names::{Position, ShardId, StreamName};
use crate::api::publication::AnyState;
use crate::api::request::{
    Answer, CommandRequest, EventView, Failure, FailureKind, Precondition, StateView,
};
use crate::api::transaction::members::AnyCommand;
use crate::format::effects::{correlation_id, transactions};
use crate::format::erasure::ERASE_COMMAND;
use crate::format::idempotency::Fingerprint;
use crate::format::record::RecordView;
use crate::format::variant::Mismatch;
use crate::modules;
use crate::replay::cache::{self, FoldCache, SharedState};
use crate::replay::compare;
use crate::replay::fold::{self, Bound, LoadError};
use crate::replay::history::{At, Compared, Comparison, EventForm, RecordedEvent};
use crate::replay::import::StreamImport;
use crate::replay::ports::{BoxFuture, Journal, JournalError};
use crate::replay::refresh::{Refresh, SnapshotRefresh, Target};
use crate::replay::rules::{RuleError, Rules};
use crate::replay::states::{self, StatesAfter};
use crate::replay::verify::{self, StreamCheck};
use crate::runtime::actor::{AggregateMessage, CommandMessage, Instruction, Key, stored_views};
use crate::runtime::audience::Audience;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::sequencer::Reply;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::Decider;

type PastState = (StateView, Arc<SharedState>);

#[derive(Debug)]
pub(crate) struct DynType {
    pub(crate) rules: Arc<dyn Decider>,
    commands: Vec<String>,
    events: Vec<String>,
    /// The compiled command schemas. Empty until `validate_commands`.
    schemas: OnceLock<CommandSchemas>,
    metrics: Arc<CommandMetrics>,
}

impl DynType {
    pub(crate) fn new(rules: Arc<dyn Decider>, description: &TypeDescription) -> Self {
        let names = |variants: &[VariantDescription]| {
            variants
                .iter()
                .map(|variant| variant.name.clone())
                .collect()
        };
        Self {
            commands: names(&description.commands),
            events: names(&description.events),
            schemas: OnceLock::new(),
            metrics: Arc::new(CommandMetrics::new(rules.name())),
            rules,
        }
    }

    /// Parses a command. Only effects and the in-process client may send commands that have no schema.
    fn parse(&self, name: &str, body: &[u8], is_effect: bool) -> Result<AnyCommand, Failure> {
        if !(self.commands.iter().any(|known| known == name)
            || (is_effect && self.rules.has_command(name)))
        {
            let known = match self.commands.is_empty() {
                true => "no public ones".to_owned(),
                false => self.commands.join(", "),
            };
            let kind = self.rules.name();
            let detail = format!("`{kind}` has no command `{name}`; it has {known}");
            return Err(Failure::new(FailureKind::UnknownCommand, detail));
        }
        self.rules.parse_command(name, body)
    }

    /// Checks a command against its schema. Commands from effects are exempt, because they are
    /// already stored and their sender cannot correct them.
    fn validate(
        &self,
        name: &str,
        body: &[u8],
        sender: Sender,
        is_effect: bool,
    ) -> Result<(), Failure> {
        match is_effect {
            true => Ok(()),
            false => self.check_schema(name, body, sender),
        }
    }

    /// Parses a request into an instruction for the actor. If the request turns out to be a retry, the actor ignores
    /// the instruction and returns the stored reply.
    fn prepare(
        &self,
        shard_term: &ShardTerm,
        request: &CommandRequest,
        key: &Key,
    ) -> Result<Instruction, Failure> {
        let (name, body) = (&*request.command, &*request.body);
        let is_trusted = key.is_of_effect() || key.is_internal;
        if let Some(rejection) = key.refusal(request) {
            return Ok(Instruction::Answer(Box::new(rejection)));
        }
        if is_trusted && name == ERASE_COMMAND {
            return Ok(Instruction::Erase);
        }
        let mut command = self.parse(name, body, is_trusted)?;
        if key.is_of_effect() || key.is_of_inbox() {
            modules::trim(&mut command);
        }
        // A stored effect may still use the old name of a renamed field. The check for that needs the sender's
        // aggregate type, which is the first part of the effect's idempotency key.
        if key.is_of_effect()
            && let Some((source, _)) = key.text.split_once('/')
            && let Some(types) = shard_term.services().types.get()
        {
            types.check_renamed(source, self.rules.name(), name, body)?;
        }
        // This precondition always fails, so the command never reaches `decide`, which would validate it.
        // Validate it here instead.
        if request.precondition == Precondition::Never {
            self.rules.check_command(&command, true)?;
        }
        let sender = match key.is_of_inbox() {
            true => Sender::Program,
            false => Sender::Client,
        };
        self.validate(name, body, sender, is_trusted)?;
        Ok(Instruction::Decide(command))
    }

    /// Parses a command and sends it to its aggregate.
    pub(crate) fn command(
        &self,
        shard_term: &Arc<ShardTerm>,
        stream: &StreamName,
        request: CommandRequest,
        key: Key,
        reply: Reply,
    ) {
        let command = match self.prepare(shard_term, &request, &key) {
            Ok(command) => command,
            Err(failure) if key.is_new => return reply.fail(failure),
            // Let the actor look up the idempotency key before it fails the request. This may be a retry of a command
            // that earlier code accepted.
            Err(failure) => Instruction::Answer(Box::new(Answer::Failed(failure))),
        };
        self.instruct(shard_term, stream, command, request, key, reply);
    }

    /// Sends a request's instruction to the aggregate.
    pub(crate) fn instruct(
        &self,
        shard_term: &Arc<ShardTerm>,
        stream: &StreamName,
        command: Instruction,
        request: CommandRequest,
        key: Key,
        reply: Reply,
    ) {
        let fingerprint = if key.refusal(&request).is_some() {
            // This request only records a rejection. Leave its body out of the fingerprint, so that a different
            // rejection under the same idempotency key counts as a retry and gets the first outcome.
            Fingerprint::of_bytes(&request.command, &[])
        } else if key.lasting.is_some() && transactions::name_in(&request.command).is_some() {
            let full = key.fingerprint(&request.command, &request.body);
            transactions::receipt_fingerprint(&request.command, &full, key.event_checksum())
        } else {
            key.fingerprint(&request.command, &request.body)
        };
        shard_term.deliver(&self.rules, stream, &self.metrics, reply, |reply| {
            AggregateMessage::Command(Box::new(CommandMessage {
                command,
                name: request.command,
                key,
                fingerprint,
                precondition: request.precondition,
                representation: request.representation,
                dry_run: request.dry_run,
                traceparent: request.traceparent,
                origin: request.origin,
                reply,
            }))
        });
    }

    /// Validates a command without sending it.
    pub(crate) fn check_command(
        &self,
        name: &str,
        body: &[u8],
        is_effect: bool,
        is_due: bool,
    ) -> Result<(), Failure> {
        if is_effect && name == ERASE_COMMAND {
            return Ok(());
        }
        let mut command = self.parse(name, body, is_effect)?;
        if is_effect {
            modules::trim(&mut command);
        }
        self.rules.check_command(&command, is_due)?;
        self.validate(name, body, Sender::Client, is_effect)
    }

    /// Parses a command in a client's transaction. Does not check it against its schema.
    pub(crate) fn parse_command(&self, name: &str, body: &[u8]) -> Result<AnyCommand, Failure> {
        self.parse(name, body, false)
    }

    /// Whether the command has a schema that is enforced.
    pub(crate) fn enforces_schema(&self, name: &str) -> bool {
        self.schemas.get().is_some_and(|schemas| schemas.has(name))
    }

    /// Checks a command against its schema.
    pub(crate) fn check_schema(
        &self,
        name: &str,
        body: &[u8],
        sender: Sender,
    ) -> Result<(), Failure> {
        match self.schemas.get() {
            Some(schemas) => schemas.check(name, body, sender).map_err(malformed),
            None => Ok(()),
        }
    }

    /// Compiles the commands' schemas.
    pub(crate) fn validate_commands(&self) -> Result<(), SchemaError> {
        let schemas = self.rules.command_schemas()?;
        self.schemas.get_or_init(|| schemas);
        Ok(())
    }

    /// Runs this type's `Aggregate::guard` on a command that one of its aggregates has sent.
    pub(crate) fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError> {
        fold::guarded(|| Ok(self.rules.guard(guard)))
            .unwrap_or_else(|panic| Err(GuardError(Stop::Failed(panic))))
    }

    /// Asks the aggregate for its state.
    pub(crate) fn read(
        &self,
        shard_term: &Arc<ShardTerm>,
        stream: &StreamName,
        audience: Option<Audience>,
        reply: Reply,
    ) {
        shard_term.deliver(&self.rules, stream, &self.metrics, reply, |reply| {
            AggregateMessage::Read(reply, audience)
        });
    }

    /// Finds or starts the actor of a transaction's participant, and counts the request against that aggregate's limit.
    pub(crate) fn lender(
        &self,
        shard_term: &Arc<ShardTerm>,
        stream: &StreamName,
        reply: &mut Reply,
    ) -> Result<ActorCell, Failure> {
        shard_term.actor(&self.rules, stream, &self.metrics, reply)
    }

    /// Returns a stored record's events as the original reply showed them, for answering a retry.
    pub(crate) fn replayed_events(
        &self,
        view: &RecordView<'_>,
        representation: bool,
    ) -> Result<Vec<EventView>, Failure> {
        fold::guarded(|| stored_views(&*self.rules, view, representation))
            .map_err(|reason| Failure::new(FailureKind::Internal, reason))
    }

    /// The events of a stored record, from sequence number `from` on.
    pub(crate) fn events(
        &self,
        shard: ShardId,
        record: &crate::format::record::Record,
        from: u64,
        form: EventForm,
    ) -> Result<Vec<RecordedEvent>, RuleError> {
        fold::guarded_rules(|| recorded_events(&*self.rules, shard, record, from, form))
    }

    pub(crate) fn reads_in_engine(&self, record: &crate::format::record::Record) -> bool {
        let rules = &*self.rules;
        rules.is_module()
            && RecordView::open(&record.bytes).is_ok_and(|view| {
                let mut events = view.events().map_while(Result::ok);
                events.any(|event| contents::is_outdated(rules, &event))
            })
    }

    /// Checks that the stream replays to its recorded states.
    pub(crate) fn verify(
        &self,
        journal: &dyn Journal,
        shard: ShardId,
        stream: &StreamName,
        should_stop: &dyn Fn(u64) -> bool,
    ) -> Result<StreamCheck, JournalError> {
        verify::check(&*self.rules, journal, shard, stream, should_stop)
    }

    /// Returns the state after each event of `record`, to match [`Self::events`]. `cache` carries the latest state
    /// between calls, so that the stream's next record needs no replay even if the shared cache has dropped it.
    pub(crate) fn states_after<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a crate::format::record::Record,
        cache: &'a mut Option<AnyState>,
    ) -> BoxFuture<'a, Result<StatesAfter, LoadError>> {
        Box::pin(async move {
            let cached = cache
                .take()
                .and_then(|it| it.downcast::<Arc<SharedState>>().ok());
            let mut folded = match cached.filter(|it| it.sequence + 1 == record.first_sequence) {
                Some(folded) => folded,
                None => Box::new(states::before(&*self.rules, journal, shard, record).await?),
            };
            let states = states::after_each(&*self.rules, journal.folds(), &mut folded, record)?;
            *cache = Some(folded);
            Ok(states)
        })
    }

    pub(crate) fn refresh_snapshots(&self, target: Target) -> Box<dyn SnapshotRefresh> {
        Box::new(Refresh::new(self.rules.clone(), target))
    }

    /// Starts importing the history of one aggregate, from the initial state.
    pub(crate) fn import(&self) -> StreamImport {
        StreamImport::new(self.rules.clone())
    }

    /// The version in which events of this type are stored now.
    pub(crate) fn event_version(&self, event: &str) -> u16 {
        self.rules.event_version(event)
    }

    /// Returns the aggregate's state at `at`, as JSON and as a value, or `None` if it had no events by then.
    pub(crate) fn state_at<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        stream: &'a StreamName,
        at: At,
    ) -> BoxFuture<'a, Result<Option<PastState>, LoadError>> {
        Box::pin(async move {
            let rules = &*self.rules;
            let folded = match at {
                At::Sequence(sequence) => {
                    cache::state_at(rules, journal, shard, stream, sequence).await?
                }
                At::Time(time) => {
                    let bound = Bound {
                        time_us: time.as_microsecond(),
                        ..Bound::NEWEST
                    };
                    let (folded, _) = fold::replay(rules, journal, shard, stream, bound).await?;
                    FoldCache::none().insert(rules, stream, folded)
                }
            };
            if folded.sequence == 0 {
                return Ok(None);
            }
            let state = self
                .rules
                .state_json(&folded.state)
                .map_err(|error| LoadError::of_code(folded.sequence, error))?;
            let view = StateView {
                stream: stream.clone(),
                sequence_number: folded.sequence,
                position: Position {
                    shard,
                    number: folded.position,
                },
                state,
                term: 0,
                charge: None,
            };
            Ok(Some((view, folded)))
        })
    }

    /// Compares an aggregate's states at two points in its history, or its actual state with a what-if state.
    pub(crate) fn compare<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        stream: &'a StreamName,
        comparison: &'a Comparison,
    ) -> BoxFuture<'a, Result<Option<Compared>, Failure>> {
        Box::pin(async move {
            match comparison {
                Comparison::Between { from, to } => {
                    compare::between(&*self.rules, journal, shard, stream, *from, *to).await
                }
                Comparison::WhatIf(body) => {
                    let inserted = compare::parse(&*self.rules, body, &self.events)?;
                    compare::what_if(&*self.rules, journal, shard, stream, inserted).await
                }
            }
        })
    }
}

pub(crate) fn malformed(mismatch: Mismatch) -> Failure {
    Failure::new(FailureKind::MalformedBody, mismatch.detail).at(mismatch.pointer)
}

fn recorded_events(
    rules: &dyn Rules,
    shard: ShardId,
    record: &crate::format::record::Record,
    from: u64,
    form: EventForm,
) -> Result<Vec<RecordedEvent>, RuleError> {
    let view = RecordView::open(&record.bytes)?;
    let events = contents::of(rules, record, &view, from, form)?;
    let circumstances = view.metadata()?;
    let module_version = rules.module_version(&view);
    let cause = view.effects()?.cause;
    let causation_id = cause.as_ref().map_or(view.head.key, |c| &c.event_id);
    let recorded = events
        .into_iter()
        .map(|event| {
            let number = record.first_position + event.offset;
            RecordedEvent {
                event_type: event.event_type.into(),
                sequence_number: record.first_sequence + event.offset,
                position: Position { shard, number },
                time: Timestamp::from_microsecond(view.head.time_us).unwrap_or_default(),
                schema_version: event.schema_version,
                stored_version: event.stored_version,
                data: event.data,
                command: view.head.command.to_owned(),
                causation_id: causation_id.to_owned(),
                correlation_id: correlation_id(&view.head, cause.as_ref()).to_owned(),
                traceparent: view.head.traceparent.to_owned(),
                principal: circumstances.principal.to_owned(),
                occurred_at: circumstances.occurred_at(),
                metadata: circumstances.pairs.into(),
                module_version,
            }
        })
        .collect();
    Ok(recorded)
}

pub(crate) type AnswerReceiver = oneshot::Receiver<Answer>;
