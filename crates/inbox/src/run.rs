//! Runs an inbox request's commands under idempotency keys that never expire.
//!
//! The commands of one aggregate run in order, and stop at the first that gets no final outcome. Different
//! aggregates run concurrently, unless the request has a transaction. If a request fails partway, the sender's
//! retry runs the remaining commands.

use std::borrow::Cow;
use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use phalanx_actors::format::effects::JsonCommand;
use phalanx_actors::format::erasure::ERASED_CODE;
use phalanx_actors::format::lasting::{Outcome, REMAPPED_CODE};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind, Origin};
use phalanx_actors::runtime::inboxes::{InboxCommand, InboxDefinition};
use phalanx_base::http_values::time::{rfc3339, storable_time};
use phalanx_base::http_values::trace::TraceParent;
use phalanx_base::telemetry::activity::{self, Activity};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use crate::Context;
use crate::cloud_event::Event;
use crate::error::MessageError;
use crate::metrics::inbox_commands;
use crate::{early, home};

/// The most aggregates whose commands one request or batch runs concurrently.
pub(crate) const CONCURRENT_AGGREGATES: usize = 128;
const REPEATED: &str = "repeated";

/// The outcome of one command.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "InboxCommandResult")]
pub(crate) struct CommandResult {
    /// The target's type. For a transaction, this is the type of its first aggregate, or `_transaction` if the
    /// transaction follows a `repeated` command.
    aggregate_type: String,
    aggregate_id: String,
    /// The name of the command, or `transaction:NAME`.
    command: String,
    /// `accepted` or `rejected`. Or `repeated`: the event was handled under another mapping, and nothing is applied now.
    outcome: &'static str,
    /// The code of the rejection.
    rejection: Option<String>,
    /// The log position of the outcome, for use in `after=`; null if it is `repeated`, or the aggregate is erased.
    position: Option<String>,
    /// Whether the event was handled before.
    replayed: bool,
}

impl CommandResult {
    pub(crate) fn stored_at(&self) -> Option<Position> {
        self.position.as_ref()?.parse().ok()
    }

    fn repeated(sent: &InboxCommand) -> Self {
        Self {
            aggregate_type: sent.target.aggregate_type().to_owned(),
            aggregate_id: sent.target.id().to_owned(),
            command: sent.command.name.clone(),
            outcome: REPEATED,
            rejection: None,
            position: None,
            replayed: true,
        }
    }
}

/// The context shared by a request's commands.
pub(crate) struct Run<'a> {
    node: Context<'a>,
    inbox: &'a InboxDefinition,
    headers: &'a HeaderMap,
    principal: Option<String>,
    deadline: Instant,
}

/// A command with its index in the request, and its event.
pub(crate) type Step<'a> = (usize, &'a Event, &'a InboxCommand);
type Finished = (usize, Result<CommandResult, MessageError>);

impl<'a> Run<'a> {
    pub(crate) fn new(
        node: Context<'a>,
        inbox: &'a InboxDefinition,
        headers: &'a HeaderMap,
        principal: Option<String>,
    ) -> Self {
        Self {
            node,
            inbox,
            headers,
            principal,
            deadline: Instant::now() + node.answer_within,
        }
    }

    /// Applies the request's deadline to work that stores nothing.
    pub(crate) async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, MessageError>>,
    ) -> Result<T, MessageError> {
        let done = tokio::time::timeout_at(self.deadline, work).await;
        done.map_err(|_| self.timed_out(false))?
    }

    fn timed_out(&self, may_be_stored: bool) -> MessageError {
        MessageError::TimedOut {
            may_be_stored,
            limit: self.node.timeout,
        }
    }

    /// Records which event attributes came with a signed payload. Returns `false` if the payload came with different
    /// attributes before. Attributes may be in unsigned headers, so without this check anyone who saw the request
    /// could replay it under another event id.
    pub(crate) async fn claim_signature(
        &self,
        signed: &[u8],
        event: &Event,
    ) -> Result<bool, MessageError> {
        let claim = self.inbox.signature_claim(signed, &event.attributes);
        let (target, claim) =
            claim.map_err(|it| Failure::new(FailureKind::Internal, it.to_string()))?;
        let claim = self.request(event, &claim, None);
        match self.send(&target, claim).await? {
            Answer::Accepted(_) => Ok(true),
            Answer::Rejected { .. } => Ok(false),
            other => Err(other.into()),
        }
    }

    /// Like [`Self::all`], but guards against replay attacks. If the `signed` bytes have already produced the same
    /// kinds of commands under another event id, runs nothing, and fails with a conflict.
    pub(crate) async fn signed_webhook(
        &self,
        signed: &[u8],
        event: &Event,
        commands: &[(usize, InboxCommand)],
    ) -> Result<Vec<CommandResult>, MessageError> {
        // Include the command names in the replay check, because a provider may send the same body under two topics
        // that only a header tells apart. Stored records depend on this encoding, so never change it.
        let kinds = commands
            .iter()
            .map(|(_, it)| format!("{}/{} ", it.target.aggregate_type(), it.command.name));
        let claimed = [kinds.collect::<String>().as_bytes(), b"\n", signed].concat();
        if commands.is_empty() || self.claim_signature(&claimed, event).await? {
            return self.all(std::slice::from_ref(event), commands).await;
        }
        Err(self.conflict(
            event,
            "the same signed body was received before, under another id",
        ))
    }

    /// Counts and logs an event that contradicts an earlier one.
    fn conflict(&self, event: &Event, detail: &'static str) -> MessageError {
        inbox_commands(self.inbox.name, "conflict").increment(1);
        phalanx_base::warn!(
            inbox = self.inbox.name,
            source = for_log(&event.attributes.source),
            id = for_log(&event.attributes.id),
            detail,
            "an event conflicts with an earlier one"
        );
        MessageError::Conflict(detail)
    }

    /// Runs all commands, and returns their outcomes in order or the first failure. Each command carries its
    /// event's index.
    pub(crate) async fn all(
        &self,
        events: &[Event],
        commands: &[(usize, InboxCommand)],
    ) -> Result<Vec<CommandResult>, MessageError> {
        // A transaction may touch the target of any other command, so if there is one, run all commands serially.
        let is_concurrent = commands
            .iter()
            .all(|(_, it)| it.command.transaction().is_none());
        let mut by_target: BTreeMap<Option<&StreamName>, Vec<Step<'_>>> = BTreeMap::new();
        for (index, (event, command)) in commands.iter().enumerate() {
            let step = events.get(*event).map(|event| (index, event, command));
            let lane = is_concurrent.then_some(&command.target);
            by_target.entry(lane).or_default().extend(step);
        }
        let mut lanes = Vec::with_capacity(by_target.len());
        for steps in by_target.into_values() {
            lanes.push(self.in_order(steps));
        }
        let lanes = stream::iter(lanes).buffer_unordered(CONCURRENT_AGGREGATES);
        let mut finished: Vec<Finished> = lanes.concat().await;
        finished.sort_unstable_by_key(|(index, _)| *index);
        let done = finished.iter().filter(|(_, it)| it.is_ok()).count();
        let is_unknown = |(_, it): &Finished| it.as_ref().is_err_and(|it| it.may_be_applied());
        let may_be_applied = done > 0 || finished.iter().any(is_unknown);
        let results: Result<_, _> = finished.into_iter().map(|(_, result)| result).collect();
        results.map_err(|error| match may_be_applied {
            true => MessageError::PartlyDone {
                done,
                all: commands.len(),
                source: Box::new(error),
            },
            false => error,
        })
    }

    /// Runs commands one after another, and stops at the first that fails without a final outcome. A stored
    /// rejection is an outcome, and does not stop the rest.
    pub(crate) async fn in_order(&self, steps: Vec<Step<'_>>) -> Vec<Finished> {
        let mut finished = Vec::with_capacity(steps.len());
        // If an event's mapping has changed, skip its remaining commands. Those that already ran may now have other
        // idempotency keys, and would be applied twice.
        let mut remapped: Option<&Event> = None;
        for (index, event, command) in steps {
            let result = match remapped.is_some_and(|it| std::ptr::eq(it, event)) {
                true => Ok(self.skip(event, command)),
                false => self.one(event, command).await,
            };
            if result.as_ref().is_ok_and(|it| it.outcome == REPEATED) {
                remapped = Some(event);
            }
            let has_failed = result.is_err();
            finished.push((index, result.map_err(|it| failed(event, command, it))));
            if has_failed {
                break;
            }
        }
        finished
    }

    fn skip(&self, event: &Event, sent: &InboxCommand) -> CommandResult {
        let result = CommandResult::repeated(sent);
        self.report(event, sent, &result, &[]);
        result
    }

    async fn one(&self, event: &Event, sent: &InboxCommand) -> Result<CommandResult, MessageError> {
        let mut sent = Cow::Borrowed(sent);
        if let Some(name) = sent.command.transaction() {
            let found = Box::pin(home::find(self.node, &sent, name));
            let home = self.in_time(found).await?;
            sent.to_mut().target = home;
        }
        let sent = &*sent;
        let mut result = CommandResult::repeated(sent);
        let mut stored = Vec::new();
        match self.decide(event, sent).await {
            Ok(Answer::Accepted(reply)) => {
                let outcome = Outcome::of(&reply)?;
                stored = outcome.events;
                result.replayed = reply.replayed;
                result.position = Some(outcome.position.to_string());
                result.rejection = outcome.refusal.map(|it| it.code().to_owned());
                result.outcome = match result.rejection {
                    Some(_) => "rejected",
                    None => "accepted",
                };
            }
            Ok(Answer::KeyReused) => {
                return Err(self.conflict(
                    event,
                    "an event with this id was received before, with other data",
                ));
            }
            Ok(Answer::Rejected { code, .. }) if code == REMAPPED_CODE => {}
            Ok(Answer::Rejected { code, .. }) => {
                inbox_commands(self.inbox.name, "retryable").increment(1);
                return Err(MessageError::Retryable { code });
            }
            Ok(other) => return Err(other.into()),
            // Report an erased target as a rejection. Erasure is permanent, so an error would only make the sender
            // retry in vain.
            Err(MessageError::Failed(failure)) if failure.is_erased() => {
                result.outcome = "rejected";
                result.rejection = Some(ERASED_CODE.to_owned());
                result.replayed = false;
            }
            Err(error) => return Err(error),
        }
        self.report(event, sent, &result, &stored);
        Ok(result)
    }

    /// Submits the command. A final rejection is stored as a receipt, and so is returned inside
    /// `Answer::Accepted`. A retryable rejection is not stored, and is returned as [`Answer::Rejected`].
    async fn decide(&self, event: &Event, sent: &InboxCommand) -> Result<Answer, MessageError> {
        let mut retryable = self.node.inboxes.retryable(self.inbox.name).to_vec();
        retryable.extend(sent.retryable.iter().flatten().cloned());
        if sent.retryable.is_none() {
            // Store no rejection until it is known whether its aggregate has events.
            let targets = targets(self.node, sent);
            let codes = targets.iter().flat_map(|it| early::codes_of(self.node, it));
            let all = codes.chain(retryable.iter().cloned()).collect();
            let answer = self.submit(event, sent, all).await?;
            let Answer::Rejected { code, .. } = &answer else {
                return Ok(answer);
            };
            if code == REMAPPED_CODE
                || retryable.contains(code)
                || self
                    .in_time(early::is_early(self.node, &targets, code))
                    .await?
            {
                return Ok(answer);
            }
        }
        self.submit(event, sent, retryable).await
    }

    async fn submit(
        &self,
        event: &Event,
        sent: &InboxCommand,
        retryable: Vec<String>,
    ) -> Result<Answer, MessageError> {
        let request = self.request(event, &sent.command, Some(sent.key.clone()));
        let mut request = (request.with_metadata(sent.metadata.clone())).lasting(None, None);
        request.is_internal = sent.command.transaction().is_some()
            || (!self.inbox.is_typed()
                && !self.node.router.is_public(&sent.target, &sent.command.name));
        let request = request.mapped(retryable, Some(sent.event_checksum));
        self.send(&sent.target, request).await
    }

    /// Counts the command's outcome in the metrics, and logs a warning if the command was not applied. The reply
    /// says so too, but senders seldom read the body of a 200.
    fn report(
        &self,
        event: &Event,
        sent: &InboxCommand,
        result: &CommandResult,
        stored: &[String],
    ) {
        let is_repeat = result.replayed;
        let outcome = if is_repeat { REPEATED } else { result.outcome };
        inbox_commands(self.inbox.name, outcome).increment(1);
        let is_failure = !is_repeat && outcome != "accepted";
        activity::report(|| {
            let decided = match (&result.rejection, result.outcome) {
                (Some(code), _) => format!("rejected: {code}"),
                (None, "accepted") => activity::events(stored),
                (None, _) => "handled under another mapping".to_owned(),
            };
            let repeated = if is_repeat { ", repeated" } else { "" };
            Activity {
                kind: "inbox",
                subject: sent.target.to_string(),
                action: result.command.clone(),
                outcome: format!("{decided} (from {}{repeated})", self.inbox.name),
                is_failure,
            }
        });
        if is_failure && !activity::is_observed() {
            let attributes = &event.attributes;
            let sequence = attributes.extensions.get("sequence");
            phalanx_base::warn!(
                inbox = self.inbox.name,
                source = for_log(&attributes.source),
                id = for_log(&attributes.id),
                sequence = sequence.map(|it| for_log(it)),
                aggregate = %sent.target,
                command = result.command,
                key = sent.key,
                reason = result.rejection.as_deref().unwrap_or(outcome),
                "a command of an inbox was not applied"
            );
        }
    }

    fn request(&self, event: &Event, command: &JsonCommand, key: Option<String>) -> CommandRequest {
        let extension = |name: &str| event.attributes.extensions.get(name);
        let trace = TraceParent::of(self.headers)
            .or_else(|| TraceParent::parse(extension("traceparent")?.as_bytes()));
        let occurred_at = extension("occurredat").and_then(|text| rfc3339(text));
        let occurred_at = occurred_at.or(event.attributes.time);
        CommandRequest {
            idempotency_key: key,
            traceparent: trace.map(|trace| trace.as_str().into()),
            origin: Origin::said(self.principal.clone(), occurred_at.and_then(storable_time)),
            ..CommandRequest::new(command.name.clone(), command.body.clone())
        }
    }

    async fn send(
        &self,
        target: &StreamName,
        request: CommandRequest,
    ) -> Result<Answer, MessageError> {
        let within = self.deadline.saturating_duration_since(Instant::now());
        if within.is_zero() {
            return Err(self.timed_out(false));
        }
        let end = self.deadline + (self.node.timeout - self.node.answer_within);
        let answer = self.node.router.submit(target, &request, within);
        let answer = tokio::time::timeout_at(end, answer).await;
        Ok(answer.map_err(|_| self.timed_out(true))??)
    }
}

/// The aggregates that decide the command. A transaction that cannot be prepared has none.
pub(crate) fn targets(node: Context<'_>, sent: &InboxCommand) -> Vec<StreamName> {
    let Some(name) = sent.command.transaction() else {
        return vec![sent.target.clone()];
    };
    let (types, body) = (node.router.current_types(), sent.command.body.as_bytes());
    let participants = types.participants(Some(name), body, node.router.layout());
    participants.unwrap_or_default()
}

/// Truncates sender-controlled text.
fn for_log(text: &str) -> &str {
    text.get(..text.floor_char_boundary(256)).unwrap_or(text)
}

fn failed(event: &Event, sent: &InboxCommand, error: MessageError) -> MessageError {
    MessageError::InCommand {
        name: sent.command.name.clone(),
        target: sent.target.clone(),
        transaction: sent.command.transaction().map(str::to_owned),
        data_pointer: event.form.data_pointer(),
        source: Box::new(error),
    }
}
