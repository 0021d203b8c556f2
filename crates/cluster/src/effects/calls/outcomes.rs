//! Stores and finds a call's outcome in a hidden aggregate, under the effect's idempotency key.

use std::time::Duration;

use phalanx_actors::format::effects::JsonCommand;
use phalanx_actors::format::lasting::{Outcome, Refusal};
use phalanx_actors::hidden::CALL_TYPE;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind, Precondition};
use phalanx_actors::runtime::leadership::BookkeepingRejection;
use phalanx_actors::{Aggregate, Context};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use crate::effects::delivery::{ATTEMPT_TIMEOUT, keep_trying, persist};
use crate::routing::Router;

/// Stores call outputs, per source aggregate and call name. Rejections are stored as receipts, without
/// events.
#[derive(Debug)]
pub struct CallLog;

/// Both the command and the event. Stored: never reorder its variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CallEvent {
    /// `output` is JSON text.
    Returned { output: String },
}

impl Aggregate for CallLog {
    const TYPE: &'static str = CALL_TYPE;
    const DESCRIPTION: &'static str = "The outputs that call handlers have returned.";

    type State = ();
    type Command = CallEvent;
    type Event = CallEvent;
    /// Required by the trait, but `decide` never rejects.
    type Rejection = BookkeepingRejection;

    fn decide(
        (): &(),
        event: CallEvent,
        _: &Context<'_>,
    ) -> Result<Vec<CallEvent>, BookkeepingRejection> {
        Ok(vec![event])
    }

    fn evolve((): &mut (), _: &CallEvent) {}
}

#[derive(Debug)]
pub(in crate::effects) struct Stored {
    pub(in crate::effects) outcome: Outcome,
    /// `None` for a rejection.
    pub(in crate::effects) output: Option<Box<RawValue>>,
}

/// Reads and stores one call's outcome.
#[derive(Debug, Clone)]
pub(in crate::effects) struct Outcomes {
    pub(in crate::effects) router: Router,
    pub(in crate::effects) target: StreamName,
    /// Carries the effect's key, cause and origin.
    pub(in crate::effects) request: CommandRequest,
}

impl Outcomes {
    /// Looks up the outcome, retrying for as long as an outage lasts.
    pub(super) async fn find(&self) -> Result<Option<Stored>, Failure> {
        keep_trying(&self.target, || Box::pin(self.find_within(ATTEMPT_TIMEOUT))).await
    }

    /// The output of a call that is known to be done.
    pub(in crate::effects) async fn output(&self) -> Result<Box<RawValue>, Failure> {
        let output = self.find().await?.and_then(|stored| stored.output);
        output
            .ok_or_else(|| Failure::new(FailureKind::Internal, "failed to read the call's output"))
    }

    /// Makes one attempt to look up the outcome. It sends a dry run with an impossible precondition. If a reply is
    /// stored under the effect's idempotency key, that reply is returned; otherwise the precondition fails.
    pub(in crate::effects) async fn find_within(
        &self,
        within: Duration,
    ) -> Result<Option<Stored>, Failure> {
        #[derive(Deserialize)]
        struct Fields {
            output: String,
        }

        let mut lookup = self.request_of(returned("null"));
        lookup.precondition = Precondition::Never;
        lookup.dry_run = true;
        let answer = Box::pin(self.router.submit(&self.target, &lookup, within)).await?;
        let Answer::Accepted(reply) = answer else {
            return Ok(None);
        };
        let outcome = Outcome::of(&reply)?;
        let event = reply.events.first().filter(|_| outcome.refusal.is_none());
        let output = event
            .and_then(|event| serde_json::from_str::<Fields>(event.data.as_ref()?.get()).ok())
            .and_then(|fields| RawValue::from_string(fields.output).ok());
        Ok(Some(Stored { outcome, output }))
    }

    /// Stores the output and returns the outcome. If an earlier attempt has stored an outcome, returns that instead.
    pub(super) async fn store_output(&self, output: &RawValue) -> Result<Outcome, Failure> {
        self.store(returned(output.get())).await
    }

    /// Like [`Self::store_output`], but stores a rejection.
    pub(super) async fn store_rejection(&self, code: &str) -> Result<Outcome, Failure> {
        let refusal = Refusal::rejection(code, "the handler of the call has rejected it");
        self.store(refusal.command()).await
    }

    async fn store(&self, command: JsonCommand) -> Result<Outcome, Failure> {
        let request = self.request_of(command);
        let attempt = || Box::pin(self.router.submit(&self.target, &request, ATTEMPT_TIMEOUT));
        persist(&self.target, attempt).await
    }

    fn request_of(&self, command: JsonCommand) -> CommandRequest {
        let mut request = self.request.clone();
        request.command = command.name;
        request.body = command.body.into();
        // Always ask for event data. `find_within` reads the output from the stored reply, which includes event data
        // only if the request that stored it asked for it.
        request.representation = true;
        request
    }
}

fn returned(output: &str) -> JsonCommand {
    JsonCommand {
        name: "Returned".to_owned(),
        body: json!({"output": output}).to_string(),
    }
}
