//! Authenticates a request and checks it against its route's permission, before its body is read.
//!
//! Only the node that receives the request does this. It forwards the verified principal with a command, and a
//! row filter with a view query, but never the token. Denials are logged and counted but not stored, so that
//! unauthenticated clients cannot grow the journal.

pub(crate) mod audience;
pub(crate) mod audit;
pub(crate) mod claims;
mod commands;
pub(crate) mod event_data;
pub(crate) mod failures;
pub(crate) mod holders;
mod ids;
pub(crate) mod limits;
pub(crate) mod raw_events;
mod rows;
pub(crate) mod schedules;
pub(crate) mod tickets;

use std::fmt::Display;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use http::header::{AUTHORIZATION, CACHE_CONTROL, VARY};
use http::{HeaderMap, HeaderValue, Method, Response, request};
use percent_encoding::percent_decode_str;
use phalanx_answers::access::{UnboundPermission, WhoAmI};
use serde_json::json;

pub(crate) use self::commands::{may_send, require_body, require_converted, require_transaction};
pub(crate) use self::ids::EventFilter;
pub(crate) use self::rows::{hide_foreign_row, visible_rows};
use phalanx_auth::{Caller, Denial, Need};

use super::app::App;
use super::inbox;
use crate::api::Endpoint;
use crate::api::extract::AppState;
use crate::metrics::denials;
use crate::request::connection_state::ConnectionState;
use crate::request::headers::PREFER;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, rendered};
use crate::routes::Rules;
use crate::routes::operation::{Tag, query};
use crate::routes::{NodeRole, Permission};

const INVALID_TOKEN: &str = r#"Bearer realm="phalanx", error="invalid_token""#;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let permissions =
        "Also list the permissions of the caller's roles. Without `[auth]`, the only entry is `*`.";
    vec![
        Endpoint::get("/v1/whoami", whoami)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe(
                "whoAmI",
                Tag::DESCRIPTION,
                "Show the caller's principal and roles",
            )
            .parameters([query(
                "permissions",
                permissions,
                json!({"type": "boolean"}),
            )])
            .reply::<WhoAmI>(200, "The caller.")
            .problems(&[400, 503]),
    ]
}

/// The verified caller of a request; `None` without `[auth]`.
pub(crate) fn caller(parts: &request::Parts) -> Option<&Arc<Caller>> {
    parts.extensions.get()
}

/// Authenticates and authorizes a client's request, and adds the verified `Caller` to its extensions. Without
/// `[auth]` it checks nothing.
///
/// An `OPTIONS` request is not checked, because browsers send CORS preflights without credentials. Such a request
/// reaches no handler.
///
/// # Errors
/// 401 `unauthenticated`, 403 `forbidden` or 429 `rate-limited`. 503 while the token issuer's keys are unavailable, or
/// one of the caller's claims cannot be looked up.
pub(crate) async fn admit(
    app: &App,
    connection: &ConnectionState,
    rules: &Rules,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    let ticket = tickets::take(rules, parts);
    let Some(authenticator) = &app.callers.authenticator else {
        return Ok(());
    };
    if !rules.permission.needs_token() || parts.method == Method::OPTIONS {
        return Ok(());
    }
    let authenticated = match (bearer_token(&parts.headers), ticket) {
        (Some(token), _) => authenticator.authenticate(token).await,
        (None, Some(ticket)) => {
            let token = Box::pin(tickets::redeem(app, connection, rules, &ticket)).await?;
            authenticator.authenticate(&token).await
        }
        (None, None) => Err(Denial::NoToken),
    };
    if inbox::checks_signature(app, rules, parts) {
        // This inbox's handler verifies a webhook signature, so the request needs no token. A token that does
        // not permit this inbox is ignored, since it may be meant for a proxy.
        let [name] = rules.parameters(parts.uri.path());
        let name = percent_decode_str(name).decode_utf8_lossy();
        if !(authenticated.as_ref()).is_ok_and(|caller| caller.may(Need::Inbox(&name))) {
            return Ok(());
        }
    }
    let caller = authenticated.map_err(|denial| unauthenticated(app, connection, rules, denial))?;
    limits::count(app, &caller)?;
    let caller = if caller.view_claims().is_empty() {
        authorize(app, &caller, rules, parts)?;
        caller
    } else {
        Box::pin(claims::admit(app, caller, rules, parts)).await?
    };
    limits::acquire_permit(app, &caller, rules, parts)?;
    parts.extensions.insert(caller);
    Ok(())
}

/// Checks a permission that is known only to the handler, such as the one that an item of a batch needs.
///
/// # Errors
/// 403 `forbidden`.
pub(crate) fn require(
    app: &App,
    parts: &request::Parts,
    need: Need<'_>,
) -> Result<(), Box<Problem>> {
    match caller(parts) {
        Some(caller) => check(app, caller, need),
        None if app.callers.authenticator.is_none() => Ok(()),
        None => Err(forbidden(app, "", need)),
    }
}

/// Makes the checks of [`admit`] for a named transaction in a batch. Call it through [`claims::decide`].
///
/// # Errors
/// 403 `forbidden`.
pub(crate) fn admit_transaction(
    app: &App,
    parts: &request::Parts,
    name: &str,
) -> Result<(), Box<Problem>> {
    // The caller's claims decide which event data the reply shows.
    if let Some(caller) = caller(parts)
        && parts.headers.contains_key(PREFER)
        && !caller.may_everything()
    {
        claims::require_all(caller)?;
    }
    require(app, parts, Need::SomeTransaction(name))
}

/// Whether [`require`] would pass, without logging. Used to filter lists.
pub(crate) fn may(app: &App, parts: &request::Parts, need: Need<'_>) -> bool {
    caller(parts).map_or(app.callers.authenticator.is_none(), |caller| {
        caller.may(need)
    })
}

/// Whether the request's caller has the permission `operate`.
pub(crate) fn is_operator(app: &App, parts: &request::Parts) -> bool {
    may(app, parts, Need::Operate)
}

/// Logs a denial and returns a 403 that names no permission.
pub(crate) fn refuse(app: &App, parts: &request::Parts, detail: &'static str) -> Box<Problem> {
    let principal = caller(parts).map_or("", |caller| caller.principal());
    denied(app, "forbidden", principal, detail);
    Box::new(Problem::new(Code::Forbidden, detail))
}

/// Withholds the answer to a long poll from a caller whose token was revoked while it waited.
///
/// # Errors
/// 401 `unauthenticated`.
pub(crate) fn recheck(app: &App, parts: &request::Parts) -> Result<(), Box<Problem>> {
    match (&app.callers.authenticator, caller(parts)) {
        (Some(authenticator), Some(caller)) if !authenticator.is_valid(caller) => {
            denials("unauthenticated").increment(1);
            let detail = "the token expired or lost a permission while the request waited";
            let problem = Problem::new(Code::Unauthenticated, detail);
            Err(Box::new(problem.challenge(INVALID_TOKEN)))
        }
        _ => Ok(()),
    }
}

/// The request's bearer token. `None` unless there is exactly one `Authorization` header, with the `Bearer` scheme.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next().filter(|_| values.next().is_none())?;
    let (scheme, token) = value.to_str().ok()?.trim_ascii().split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| token.trim_ascii())
}

pub(crate) fn authorize(
    app: &App,
    caller: &Caller,
    rules: &Rules,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    // Decode the path parameters as the handlers do. A parameter with invalid UTF-8 matches only a `*` in
    // a permission, and the handlers then refuse it.
    let [first, second, third] = rules
        .parameters(parts.uri.path())
        .map(|segment| percent_decode_str(segment).decode_utf8_lossy());
    if !caller.view_claims().is_empty() {
        require_handler_claims(app, caller, rules, parts, &first, &second)?;
    }
    let need = match rules.permission {
        Permission::Probe | Permission::Public | Permission::Authenticated => return Ok(()),
        Permission::Command => Need::SomeCommand(&first, &second, &third),
        Permission::OperateOrOwn if caller.may(Need::Operate) || caller.may_erase_any() => {
            return Ok(());
        }
        Permission::PerItem if caller.may_read_any() => return Ok(()),
        Permission::PerCommand if caller.may_transact_any() => return Ok(()),
        Permission::PerCommand | Permission::PerItem | Permission::OperateOrOwn => Need::AnyCommand,
        Permission::Transaction => Need::SomeTransaction(&first),
        Permission::State if is_historical_read(parts)? => Need::History(&first, Some(&*second)),
        Permission::Read | Permission::State => Need::Read(&first, &second),
        Permission::History => Need::History(&first, Some(&*second)),
        Permission::Erase => Need::Erase(&first, &second),
        Permission::AggregateList if caller.may_list(&first) => return Ok(()),
        Permission::AggregateList => Need::History(&first, None),
        Permission::Holder => return holders::admit(app, caller, &first),
        Permission::ViewPage | Permission::ViewRow | Permission::ViewChanges => {
            let view = first.into_owned();
            rows::restrict(app, caller, rules.permission, &view, parts)?;
            return rows::restrict_links(app, caller, &view, parts);
        }
        Permission::Events => {
            ids::check_events(app, caller, parts)?;
            return raw_events::check(app, caller, parts);
        }
        Permission::Subscription => Need::Subscription(&first),
        Permission::Inbox => Need::Inbox(&first),
        Permission::Deploy => Need::Deploy(&first),
        Permission::SomeDeploy if caller.may_deploy_any() => return Ok(()),
        Permission::SomeDeploy => Need::Deploy("NAME"),
        Permission::Route(prefix) => Need::Route(prefix),
        Permission::Metrics => Need::Metrics,
        Permission::Operate | Permission::OperateOnData => Need::Operate,
    };
    check(app, caller, need)
}

/// Fails if an authorization claim that the handler needs has not been looked up for this caller yet. Handlers filter
/// their responses by such claims, so a missing one would silently hide data.
fn require_handler_claims(
    app: &App,
    caller: &Caller,
    rules: &Rules,
    parts: &request::Parts,
    kind: &str,
    id: &str,
) -> Result<(), Box<Problem>> {
    let headers = &parts.headers;
    let needs_all = match rules.permission {
        Permission::AggregateList => {
            return claims::require_read(caller, Need::History(kind, None));
        }
        Permission::State if !is_historical_read(parts)? => {
            return audience::require_claims(app, caller, kind);
        }
        Permission::Read => {
            audience::require_claims(app, caller, kind)?;
            return claims::require_read(caller, Need::History(kind, Some(id)));
        }
        Permission::Command => return event_data::require_claims(app, caller, headers, kind, id),
        Permission::SomeDeploy => return claims::require_read(caller, Need::Deploy("NAME")),
        Permission::History => rules.template.ends_with("/saga"),
        Permission::Transaction | Permission::PerItem => headers.contains_key(PREFER),
        Permission::OperateOrOwn => !caller.may(Need::Operate),
        // The application's handler may read any claim.
        Permission::Route(prefix) if caller.may(Need::Route(prefix)) => {
            return claims::require_all(caller);
        }
        _ => false,
    };
    match needs_all && !caller.may_everything() {
        true => claims::require_all(caller),
        false => Ok(()),
    }
}

fn is_historical_read(parts: &request::Parts) -> Result<bool, Problem> {
    let pairs = query::pairs(parts.uri.query())?;
    let mut names = pairs.iter().map(|(name, _)| name);
    Ok(names.any(|name| name == "at_sequence" || name == "as_of"))
}

fn check(app: &App, caller: &Caller, need: Need<'_>) -> Result<(), Box<Problem>> {
    if caller.may(need) {
        return Ok(());
    }
    claims::require_confirmed(caller, need)?;
    let refused = forbidden(app, caller.principal(), need);
    Err(with_permission_hint(caller, refused, need))
}

/// Adds a hint to a 403 if the token lacks its roles claim, or if a relevant permission has a placeholder that cannot
/// be filled for this caller.
fn with_permission_hint(caller: &Caller, refused: Box<Problem>, need: Need<'_>) -> Box<Problem> {
    if let Some(claim) = &caller.missing_roles_claim {
        let hint = format!("the token lacks the claim `{claim}`, which should list its roles");
        return Box::new(refused.and(&hint));
    }
    let needed = need.to_string();
    let is_related = |permission: &str| {
        let end = permission.find(['/', '?', '*', '{']);
        needed.starts_with(&permission[..end.unwrap_or(permission.len())])
    };
    let mut unbound = caller.unbound();
    match unbound.find(|(permission, _)| is_related(permission)) {
        Some((permission, reason)) => {
            Box::new(refused.and(&format!("`{permission}` allows nothing, because {reason}")))
        }
        None => refused,
    }
}

fn forbidden(app: &App, principal: &str, need: Need<'_>) -> Box<Problem> {
    if need == Need::AnyCommand {
        // Any `command:` permission would do, so the problem names no specific one.
        let detail = "the caller needs a `command:` permission, and has none";
        denied(app, "forbidden", principal, detail);
        return Box::new(Problem::new(Code::Forbidden, detail));
    }
    let permission = need.to_string();
    let detail = format!("the caller needs the permission `{permission}`");
    denied(app, "forbidden", principal, &detail);
    Box::new(Problem::new(Code::Forbidden, detail).with("permission", permission))
}

fn unauthenticated(
    app: &App,
    connection: &ConnectionState,
    rules: &Rules,
    denial: Denial,
) -> Box<Problem> {
    record_unauthenticated(app, Some(connection), Some(rules), &denial);
    let problem = |code| Problem::new(code, denial.to_string());
    Box::new(match denial {
        Denial::KeysUnavailable => problem(Code::NotReady),
        Denial::NoToken => problem(Code::Unauthenticated).challenge(r#"Bearer realm="phalanx""#),
        _ => problem(Code::Unauthenticated).challenge(INVALID_TOKEN),
    })
}

/// The 401 for an inbox request with a missing or invalid signature.
pub(crate) fn unsigned(app: &App, parts: &request::Parts, reason: &dyn Display) -> Box<Problem> {
    let connection = parts.extensions.get::<Arc<ConnectionState>>();
    record_unauthenticated(
        app,
        connection.map(|it| &**it),
        parts.extensions.get(),
        reason,
    );
    let problem = Problem::new(Code::Unauthenticated, reason.to_string());
    Box::new(problem.challenge("Standard-Webhooks"))
}

fn record_unauthenticated(
    app: &App,
    connection: Option<&ConnectionState>,
    rules: Option<&Rules>,
    reason: &dyn Display,
) {
    denials("unauthenticated").increment(1);
    let from = connection.and_then(|it| it.peer.get());
    let from = from.map(|peer| peer.ip().to_string()).unwrap_or_default();
    let route = rules.map(|rules| rules.template);
    if app
        .unauthenticated_log
        .should_log(&format!("{from} {reason}"))
    {
        phalanx_base::warn!(%from, route, %reason, "refused an unauthenticated request");
    }
}

/// Counts and logs a denial. Logging is limited to once a minute for each principal and outcome, so that one
/// caller's denials cannot crowd out the others'.
fn denied(app: &App, outcome: &'static str, principal: &str, reason: &str) {
    denials(outcome).increment(1);
    if app.denial_log.should_log(&format!("{outcome} {principal}")) {
        phalanx_base::warn!(principal, outcome, reason, "refused a request");
    }
}

/// Marks a streamed response as a download. If a download is cut short, its body must end with an error, or the
/// client would consider it complete.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Download;

/// Ends a response stream when its token expires, is revoked or loses a permission. The client then reconnects
/// and gets 401 or 403. While open, the stream counts towards the caller's stream limit.
pub(crate) fn until_revoked(
    app: &Arc<App>,
    parts: &request::Parts,
    response: Response<Body>,
) -> Response<Body> {
    let (Some(authenticator), Some(caller)) = (&app.callers.authenticator, caller(parts)) else {
        return response;
    };
    if !response.status().is_success() {
        return response;
    }
    let revoked = Arc::clone(authenticator).revoked(Arc::clone(caller));
    let permit = limits::permit(parts);
    let revoked = async move {
        revoked.await;
        drop(permit);
    };
    let is_download = response.extensions().get::<Download>().is_some();
    response.map(|body| {
        let body = raw_events::guard(app, caller, parts, body);
        let body = claims::watch::guard(app, parts, body, is_download);
        let mut pieces = body.into_data_stream().take_until(Box::pin(revoked));
        Body::from_stream(poll_fn(move |context| {
            pieces.poll_next_unpin(context).map(|piece| {
                let is_cut = is_download && pieces.take_result().is_some();
                piece.or_else(|| is_cut.then(|| Err(axum::Error::new("the token was revoked"))))
            })
        }))
    })
}

/// Keeps caches from giving one caller's answer to another.
pub(crate) fn keep_private(parts: &request::Parts, reply: &mut Reply) {
    if caller(parts).is_some() {
        let headers = reply.headers_mut();
        if headers
            .get(CACHE_CONTROL)
            .is_none_or(|it| *it != audience::PRIVATE_NO_STORE)
        {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
        }
        headers.append(VARY, HeaderValue::from_static("Authorization"));
    }
}

async fn whoami(State(app): AppState, parts: request::Parts) -> Answered {
    let [permissions] = query::parse(parts.uri.query(), ["permissions"])?;
    let lists_permissions = match permissions.as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => {
            let detail = "`permissions` must be true or false";
            return Err(Box::new(Problem::query("permissions", detail)));
        }
    };
    let roles = caller(&parts).into_iter().flat_map(|it| it.role_names());
    let mut answer = WhoAmI {
        principal: app.callers.principal(&parts)?,
        roles: roles.map(str::to_owned).collect(),
        ..WhoAmI::default()
    };
    match caller(&parts) {
        _ if !lists_permissions => {}
        None => answer.permissions = Some(vec!["*".to_owned()]),
        Some(caller) => {
            answer.permissions = Some(caller.permissions());
            let caller = claims::confirm_all(&app, caller).await;
            claims::require_all(&caller)?;
            answer.claims.clone_from(caller.claims());
            for (permission, reason) in caller.unbound() {
                let permission = permission.to_owned();
                answer
                    .unbound
                    .push(UnboundPermission { permission, reason });
            }
        }
    }
    rendered(&answer)
}
