//! Validates a module's effects and converts them to their stored form.

use serde::Deserialize;

use super::contracts::{Kind, Part, claim_name};
use super::module::Code;
use crate::api::aggregate::Context;
use crate::api::effects::calls::is_call_name;
use crate::api::effects::claims::{self, Claim, ClaimCommand};
use crate::api::effects::{self, EffectError, MAX_TIMER_NAME_BYTES};
use crate::api::names::{InvalidId, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::format::calls;
use crate::format::effects::cron::Cron;
use crate::format::effects::{Action, Delivery, Fill, JsonCommand, Reply, StoredEffect, Timer};
use crate::format::erasure::{ERASE_COMMAND, ERASE_TIMER};
use crate::format::variant::brief;
use crate::hidden;
use crate::runtime::types::TypeRegistry;
use crate::runtime::types::decider::Declared;

/// An effect in the form that `crates/engine/runtime/effects.js` produces. Times are epoch milliseconds.
#[derive(Debug, Deserialize)]
pub(super) struct Effect {
    event: u32,
    action: Declaration,
    /// Whether the target is in the same module, and its Standard Schema has accepted the command's body.
    #[serde(default, rename = "isChecked")]
    pub(super) is_checked: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Declaration {
    Timer {
        name: String,
        #[serde(flatten)]
        schedule: Schedule,
        command: JsonCommand,
    },
    Cancel {
        name: String,
    },
    Send {
        r#type: String,
        id: String,
        command: JsonCommand,
        done: Option<Response>,
        rejected: Option<Response>,
    },
    Transaction {
        command: JsonCommand,
        done: Option<Response>,
        rejected: Option<Response>,
    },
    Claim {
        namespace: String,
        value: String,
        done: Option<Response>,
        rejected: Option<Response>,
    },
    Release {
        namespace: String,
        value: String,
    },
    Erase {
        r#type: String,
        id: String,
        done: Option<Response>,
        rejected: Option<Response>,
    },
    EraseAt {
        at: Option<i64>,
    },
    Call {
        name: String,
        body: String,
        done: Option<Response>,
        rejected: Option<Response>,
    },
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Schedule {
    Once { at: i64 },
    Repeated { cron: String, zone: String },
}

#[derive(Debug, Deserialize)]
struct Response {
    /// `None` for `rejected: "ignore"`.
    command: Option<JsonCommand>,
    field: Option<String>,
}

impl Response {
    fn stored(self, fill: fn(String) -> Fill) -> Reply {
        let fill = self.field.map_or(Fill::Nothing, fill);
        (self.command).map_or_else(Reply::none, |command| Reply { command, fill })
    }
}

impl Effect {
    pub(super) fn is_timer(&self) -> bool {
        matches!(
            self.action,
            Declaration::Timer { .. } | Declaration::EraseAt { at: Some(_) }
        )
    }
}

/// Converts a command's effects to their stored form.
pub(super) fn stored(
    code: &Code,
    aggregate_type: &str,
    context: &Context<'_>,
    effects: Vec<Effect>,
) -> Declared {
    let stored = |Effect { event, action, .. }| {
        let checked = check_declaration(code, &action);
        match checked.and_then(|()| action_of(aggregate_type, context, action)) {
            Ok(action) => Ok(StoredEffect { event, action }),
            Err(error) => Err((event, error)),
        }
    };
    effects.into_iter().map(stored).collect()
}

/// Checks what an effect's stored form no longer shows: the name of a claim, and that only a call's reply gets an
/// outcome. That of a command would describe its target's events.
fn check_declaration(code: &Code, declared: &Declaration) -> Result<(), EffectError> {
    if let Declaration::Send { done, .. }
    | Declaration::Transaction { done, .. }
    | Declaration::Erase { done, .. }
    | Declaration::Claim { done, .. } = declared
        && done.as_ref().is_some_and(|it| it.field.is_some())
    {
        let reason = "only the `done` of a call may have a `field`";
        return Err(EffectError::Module(reason.to_owned()));
    }
    if let Declaration::Claim { namespace, .. } | Declaration::Release { namespace, .. } = declared
    {
        let part = Part::new(Kind::Claim, claim_name(namespace));
        if code.manifest.needs_import(part) && code.manifest.import(part).is_none() {
            let name = brief(part.subject.to_owned());
            return Err(EffectError::Module(format!(
                "the claim `{name}` is not declared; add `claims: [\"{name}\"]` to the module, or import it from its owner"
            )));
        }
    }
    Ok(())
}

fn action_of(
    own_type: &str,
    context: &Context<'_>,
    declared: Declaration,
) -> Result<Action, EffectError> {
    let own_id = context.aggregate_id;
    let owner = || format!("{own_type}/{own_id}");
    let erasure = || JsonCommand {
        name: ERASE_COMMAND.to_owned(),
        body: "{}".to_owned(),
    };
    let timer = |name, at: i64, command| {
        let timer = Some(Timer {
            name,
            due_us: at.saturating_mul(1000),
        });
        Ok(Delivery {
            timer,
            ..Delivery::new(target(own_type, own_id)?, command)
        })
    };
    let (delivery, done, rejected): (Delivery, Option<Response>, Option<Response>) = match declared
    {
        Declaration::Cancel { name } => return Ok(Action::Cancel(timer_name(name)?)),
        Declaration::EraseAt { at: None } => return Ok(Action::Cancel(ERASE_TIMER.to_owned())),
        Declaration::Timer {
            name,
            schedule,
            command,
        } => {
            let name = timer_name(name)?;
            return Ok(Action::Deliver(Box::new(match &schedule {
                Schedule::Once { at } => timer(name, *at, command)?,
                Schedule::Repeated {
                    cron: expression,
                    zone,
                } => {
                    let delivery = Delivery::new(target(own_type, own_id)?, command);
                    Cron { expression, zone }.timer(name, context.now, delivery)?
                }
            })));
        }
        Declaration::EraseAt { at: Some(at) } => {
            (timer(ERASE_TIMER.to_owned(), at, erasure())?, None, None)
        }
        Declaration::Send {
            r#type,
            id,
            command,
            done,
            rejected,
        } => (
            Delivery::new(target(&r#type, &id)?, command),
            done,
            rejected,
        ),
        Declaration::Transaction {
            command,
            done,
            rejected,
        } => (
            Delivery::new(target(own_type, own_id)?, command),
            done,
            rejected,
        ),
        Declaration::Erase {
            r#type,
            id,
            done,
            rejected,
        } => (
            Delivery::new(target(&r#type, &id)?, erasure()),
            done,
            rejected,
        ),
        Declaration::Claim {
            namespace,
            value,
            done,
            rejected,
        } => {
            let (id, command) = (
                claims::id(&namespace, &value),
                ClaimCommand::Claim { owner: owner() },
            );
            (effects::delivery::<Claim>(&id, &command)?, done, rejected)
        }
        Declaration::Call {
            name,
            body,
            done,
            rejected,
        } => {
            let log = calls::target(&name, &target(own_type, own_id)?)
                .ok()
                .filter(|_| is_call_name(&name));
            let log = log.ok_or_else(|| EffectError::UnknownCall(brief(name.clone())))?;
            (
                Delivery::new(log, JsonCommand { name, body }),
                done,
                rejected,
            )
        }
        Declaration::Release { namespace, value } => {
            let (id, command) = (
                claims::id(&namespace, &value),
                ClaimCommand::Release { owner: owner() },
            );
            (effects::delivery::<Claim>(&id, &command)?, None, None)
        }
    };
    let done = done.map(|it| it.stored(Fill::Outcome));
    let rejected = rejected.map(|it| it.stored(Fill::Code));
    Ok(Action::Deliver(Box::new(Delivery {
        done,
        rejected,
        ..delivery
    })))
}

/// Validates a target. Hidden types are not allowed.
fn target(aggregate_type: &str, id: &str) -> Result<StreamName, EffectError> {
    let in_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    if aggregate_type.is_empty()
        || hidden::is_hidden(aggregate_type)
        || !aggregate_type.bytes().all(in_name)
    {
        return Err(EffectError::UnknownTarget(brief(aggregate_type.to_owned())));
    }
    StreamName::new(aggregate_type, id).map_err(|_| {
        let aggregate_type = brief(aggregate_type.to_owned());
        EffectError::Module(format!(
            "the id of the target `{aggregate_type}` is invalid: {InvalidId}"
        ))
    })
}

fn timer_name(name: String) -> Result<String, EffectError> {
    let is_valid = (1..=MAX_TIMER_NAME_BYTES).contains(&name.len()) && name != ERASE_TIMER;
    is_valid.then_some(name).ok_or(EffectError::TimerName)
}

/// Converts an effect's error into the failure that the client sees.
pub(super) fn failure(error: &EffectError) -> Failure {
    match error {
        EffectError::Unavailable(reason) => Failure::new(FailureKind::Overloaded, reason.clone()),
        _ => Failure::module_failed(format!("an effect is invalid: {error}")),
    }
}

/// Checks that each command sent by a module's effects is valid for its target, and that each reply command is
/// valid for `source`, the aggregate that declared the effects. The body of a transaction is not checked here,
/// because `choose_home` has already checked it. Nor is one that its import has checked, nor that of an effect for whose
/// index and target type `is_checked` is true.
pub(crate) fn check_targets(
    types: &TypeRegistry,
    maker: Option<&Code>,
    source: &StreamName,
    effects: Declared,
    is_checked: impl Fn(usize, &str) -> bool,
) -> Result<Vec<StoredEffect>, Failure> {
    let effects = effects.map_err(|(_, error)| failure(&error))?;
    let explain = |what: String, refused: Failure| {
        let place = match (refused.kind, refused.pointer.as_deref().unwrap_or_default()) {
            (FailureKind::MalformedBody | FailureKind::UnknownCommand, "") => String::new(),
            (FailureKind::MalformedBody, pointer) => format!(" at {pointer}"),
            _ => return refused,
        };
        failure(&EffectError::Module(format!(
            "{what}{place}: {}",
            refused.detail
        )))
    };
    let command = |name: &str, kind: &str| format!("`{}` for `{kind}`", brief(name.to_owned()));
    for (index, effect) in effects.iter().enumerate() {
        let Action::Deliver(delivery) = &effect.action else {
            continue;
        };
        let (kind, JsonCommand { name, body }) =
            (delivery.target.aggregate_type(), &delivery.command);
        let is_by_contract = maker
            .is_some_and(|it| it.sends_by_contract(types.contracts(), kind, &delivery.command));
        if !is_by_contract {
            if delivery.call_name().is_some() {
                let checked = types.check_call(name, body);
                checked.map_err(|it| explain(format!("the call `{name}`"), it))?;
            } else if delivery.command.transaction().is_none() && !is_checked(index, kind) {
                let checked = types.check_command(kind, name, body.as_bytes(), true);
                checked.map_err(|it| explain(command(name, kind), it))?;
            }
        }
        if let Some(maker) = maker.filter(|_| !is_by_contract) {
            let checked = types.check_constraints(kind, name, body.as_bytes());
            checked.map_err(|it| explain(command(name, kind), it))?;
            let checked = maker.check_made(types, kind, &delivery.command);
            checked.map_err(|error| failure(&EffectError::Module(error.to_string())))?;
        }
        let sent = maker.zip(Part::sent(kind, &delivery.command));
        let is_imported = sent.is_some_and(|(maker, part)| maker.manifest.needs_import(part));
        for reply in delivery.replies() {
            let kind = source.aggregate_type();
            let what = || command(&reply.command.name, kind);
            if is_imported && matches!(reply.fill, Fill::Code(_)) {
                // The owner may add codes, and the reply must arrive with those too.
                let JsonCommand { name, body } = reply.filled("any-other-code");
                let checked = types.check_command(kind, &name, body.as_bytes(), true);
                let what = || format!("{} (which must take any code from an import)", what());
                checked.map_err(|it| explain(what(), it))?;
            } else {
                let checked = types.check_reply(kind, delivery, reply);
                checked.map_err(|it| explain(what(), it))?;
            }
        }
    }
    Ok(effects)
}
