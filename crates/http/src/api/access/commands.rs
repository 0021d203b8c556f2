//! Checks the body of a command or named transaction against the conditions in the caller's grants.
//!
//! Every handler of client commands calls [`require_body`] with the bytes that it submits, and then
//! [`require_converted`]. The body is parsed only if the caller has no unconditional grant.

use http::request;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::names::StreamName;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_auth::{Caller, Fields, Need};
use serde_json::Value;

use super::{caller, claims, forbidden, may, refuse, require};
use crate::api::app::App;
use crate::response::problem::Problem;

enum Verdict {
    Allowed,
    Refused,
    /// The body is not a JSON object, or has a duplicate field.
    Unreadable,
}

/// The schema of the body of a command or a transaction.
fn schema<'a>(types: &'a TypeRegistry, need: Need<'_>) -> Option<&'a Value> {
    match need {
        Need::Command(kind, _, command) => {
            let mut commands = types.get(kind)?.commands.iter();
            commands.find(|it| it.name == command).map(|it| &it.schema)
        }
        Need::Transaction(name) => types.transaction(name).map(|it| &it.schema),
        _ => None,
    }
}

fn decide(app: &App, parts: &request::Parts, need: Need<'_>, body: &[u8]) -> Verdict {
    if may(app, parts, need) {
        return Verdict::Allowed;
    }
    caller(parts).map_or(Verdict::Refused, |caller| {
        decide_by_conditions(app, caller, need, body)
    })
}

/// Whether the caller may send `body`, given the claims looked up so far.
pub(super) fn allows(app: &App, caller: &Caller, need: Need<'_>, body: &[u8]) -> bool {
    caller.may(need)
        || matches!(
            decide_by_conditions(app, caller, need, body),
            Verdict::Allowed
        )
}

/// The permission that a command needs. An erasure needs `erase:`, not `command:`.
pub(super) fn need_of<'a>(target: &'a StreamName, command: &'a str) -> Need<'a> {
    let (kind, id) = (target.aggregate_type(), target.id());
    match command {
        ERASE_COMMAND => Need::Erase(kind, id),
        _ => Need::Command(kind, id, command),
    }
}

fn decide_by_conditions(app: &App, caller: &Caller, need: Need<'_>, body: &[u8]) -> Verdict {
    let types = app.router.current_types();
    let Some(schema) = schema(&types, need) else {
        return Verdict::Refused;
    };
    match Fields::read(schema, body) {
        Some(fields) if caller.may_send(need, &fields) => Verdict::Allowed,
        Some(_) => Verdict::Refused,
        None => Verdict::Unreadable,
    }
}

/// Whether [`require_body`] would pass. It logs nothing.
pub(crate) fn may_send(
    app: &App,
    parts: &request::Parts,
    target: &StreamName,
    command: &str,
    body: &[u8],
) -> bool {
    let need = need_of(target, command);
    matches!(decide(app, parts, need, body), Verdict::Allowed)
}

/// Checks that the caller may send a command with this body. No `command:` permission covers an erasure.
///
/// # Errors
/// 403 `forbidden`; 400 `malformed-body` for a body that cannot be checked and is also an invalid command.
pub(crate) fn require_body(
    app: &App,
    parts: &request::Parts,
    target: &StreamName,
    command: &str,
    body: &[u8],
) -> Result<(), Box<Problem>> {
    let (kind, id) = (target.aggregate_type(), target.id());
    if command == ERASE_COMMAND {
        return require(app, parts, Need::Erase(kind, id));
    }
    let need = Need::Command(kind, id, command);
    let verdict = decide(app, parts, need, body);
    if matches!(verdict, Verdict::Allowed) {
        return Ok(());
    }
    require(app, parts, Need::SomeCommand(kind, id, command))?;
    if matches!(verdict, Verdict::Unreadable) {
        let checked = app
            .router
            .current_types()
            .check_command(kind, command, body, false);
        checked.map_err(Problem::from)?;
    }
    let problem = unmet_conditions(app, parts, need, "command");
    // A grant's conditions are evaluated against the command's schema. If the type comes from a module, this
    // node may have an outdated version of that schema, so mark the refusal as depending on its modules.
    match app.router.compiled_types().get(kind) {
        Some(_) => Err(problem),
        None => Err(Box::new(problem.by_local_modules())),
    }
}

/// Checks that the conditions which a body has met still hold once its schema has converted it, so for what `decide` gets.
/// `need` is a [`Need::Command`] or a [`Need::Transaction`].
///
/// # Errors
/// 403 `forbidden`; a failure of the schema's code.
pub(crate) async fn require_converted(
    app: &App,
    parts: &request::Parts,
    need: Need<'_>,
    body: &[u8],
) -> Result<(), Box<Problem>> {
    match caller(parts).filter(|it| !it.may(need)) {
        // Boxed, so that it does not enlarge every command's future.
        Some(caller) => Box::pin(check_converted(app, parts, caller, need, body)).await,
        None => Ok(()),
    }
}

async fn check_converted(
    app: &App,
    parts: &request::Parts,
    sender: &Caller,
    need: Need<'_>,
    body: &[u8],
) -> Result<(), Box<Problem>> {
    let types = app.router.current_types();
    let converter = match need {
        Need::Command(kind, _, command) => types.command_converter(kind, command),
        Need::Transaction(name) => types.transaction_converter(name),
        _ => None,
    };
    let Some(converter) = converter else {
        return Ok(());
    };
    let names = Vec::from_iter(sender.condition_fields());
    let texts = converter
        .convert(body, &names, app.router.revisions())
        .await;
    let Some(texts) = texts.map_err(Problem::from)? else {
        return Ok(());
    };
    let fields = Fields::from_iter(texts);
    let check = |parts: &request::Parts| {
        if caller(parts).is_some_and(|it| it.may_send(need, &fields)) {
            return Ok(());
        }
        let problem = unmet_conditions(app, parts, need, "request");
        let hint = "the schema converts the body, and the conditions must hold for its result too";
        Err(Box::new(problem.and(hint).by_local_modules()))
    };
    claims::decide(app, parts, check).await.map(drop)
}

/// Checks that the caller may run a named transaction with this body.
///
/// # Errors
/// As [`require_body`].
pub(crate) fn require_transaction(
    app: &App,
    parts: &request::Parts,
    name: &str,
    body: &[u8],
) -> Result<(), Box<Problem>> {
    let need = Need::Transaction(name);
    let verdict = decide(app, parts, need, body);
    if matches!(verdict, Verdict::Allowed) {
        // A caller whose permission has conditions must stay within one partition. A transaction can span
        // partitions only in a cluster with one shard or with boundaries, so other clusters need no check here.
        let layout = app.router.layout();
        if (layout.shards() == 1 || layout.has_boundaries()) && !may(app, parts, need) {
            return require_one_partition(app, parts, name, body);
        }
        return Ok(());
    }
    require(app, parts, Need::SomeTransaction(name))?;
    if matches!(verdict, Verdict::Unreadable) {
        let (types, layout) = (app.router.current_types(), app.router.layout());
        types
            .participants(Some(name), body, layout)
            .map_err(Problem::from)?;
    }
    Err(unmet_conditions(app, parts, need, "transaction"))
}

/// Requires all of a transaction's aggregates to share a partition. A grant's conditions cannot restrict ids in
/// nested fields of the body, so such ids could otherwise reach aggregates in any partition.
fn require_one_partition(
    app: &App,
    parts: &request::Parts,
    name: &str,
    body: &[u8],
) -> Result<(), Box<Problem>> {
    let (types, layout) = (app.router.current_types(), app.router.layout());
    let participants = types.participants(Some(name), body, layout);
    let participants = participants.map_err(Problem::from)?;
    let first = participants.first().and_then(StreamName::partition);
    if participants.iter().all(|it| it.partition() == first) {
        return Ok(());
    }
    let detail = "the caller's permission for this transaction has conditions, so the transaction's aggregates must \
        either all be in the same partition or all be unpartitioned";
    Err(refuse(app, parts, detail))
}

/// The 403 for a body that fails every grant's conditions.
fn unmet_conditions(app: &App, parts: &request::Parts, need: Need<'_>, what: &str) -> Box<Problem> {
    if let Some(Err(undecided)) = caller(parts).map(|it| claims::require_confirmed(it, need)) {
        return undecided;
    }
    let (principal, fields) = caller(parts).map_or(("", Vec::new()), |caller| {
        (caller.principal(), caller.restricted_fields(need))
    });
    let hint = format!(
        "the caller's roles allow the {what} only with certain values in `{}`; /v1/whoami?permissions=true lists them",
        fields.join("` and `")
    );
    Box::new(forbidden(app, principal, need).and(&hint))
}
