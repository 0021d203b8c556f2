//! Stream tickets, which let a client open a stream without sending its token. `POST /v1/stream-tickets` issues a
//! ticket, and the client passes it as `?ticket=`.
//!
//! The ticket is removed from the query string before the request is handled, so it is neither forwarded nor logged.
//! Only the issuing node stores the ticket's token, so other nodes fetch it from there.

use axum::extract::State;
use http::header::CACHE_CONTROL;
use http::uri::{PathAndQuery, Uri};
use http::{HeaderValue, StatusCode, request};
use phalanx_answers::access::IssuedTicket;
use phalanx_auth::tickets::{StreamTicket, TicketStore};
use phalanx_cluster::protocol::QueryResponse;
use phalanx_cluster::remote::queries::{Query, QueryTarget, Unanswered};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{INVALID_TOKEN, bearer_token, caller, limits, record_unauthenticated};
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, NoQuery};
use crate::request::connection_state::ConnectionState;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission, Rules};

/// The internal path at which another member looks up a ticket. The ticket's id is appended. No route serves this
/// path to clients.
const LOOKUP_PATH: &str = "/members/stream-tickets/";
/// The limit on concurrent ticket lookups at other members. Unauthenticated clients can trigger such lookups, which
/// could otherwise starve forwarded queries.
const MAX_LOOKUPS: usize = 256;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post("/v1/stream-tickets", issue)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe(
                "createStreamTicket",
                Tag::EVENTS,
                "Get a ticket for a stream",
            )
            .details(
                "Send the ticket as `?ticket=` to open a stream without a token. Every member accepts it for \
                 `expires_in` seconds. A stream stays open when its ticket expires, but ends when the caller's \
                 token does.",
            )
            .reply::<IssuedTicket>(200, "The ticket.")
            .problems(&[400]),
    ]
}

/// The tickets that this node issued, and the permits for remote lookups.
#[derive(Debug)]
pub(crate) struct Tickets {
    store: TicketStore,
    lookups: Semaphore,
}

impl Default for Tickets {
    fn default() -> Self {
        Self {
            store: TicketStore::default(),
            lookups: Semaphore::new(MAX_LOOKUPS),
        }
    }
}

impl Tickets {
    /// Answers another member's lookup of a stream ticket. Returns `None` if `target` is a different path.
    pub(crate) fn answer_member(&self, target: &str) -> Option<QueryResponse> {
        let sealed = self.store.get(target.strip_prefix(LOOKUP_PATH)?);
        let status = match sealed {
            Some(_) => StatusCode::OK,
            None => StatusCode::NOT_FOUND,
        };
        Some(QueryResponse {
            status: status.as_u16(),
            headers: Vec::new(),
            body: sealed.unwrap_or_default(),
        })
    }
}

/// Issues a stream ticket. Without `[auth]`, the ticket is a dummy that streams ignore, so that the same client code
/// works with and without authentication.
async fn issue(State(app): AppState, _: NoQuery, parts: request::Parts) -> Answered {
    let ticket = StreamTicket::generate(app.node_id);
    if let (Some(caller), Some(token)) = (caller(&parts), bearer_token(&parts.headers)) {
        let failed = || Problem::new(Code::Internal, "failed to encrypt the token");
        let sealed = ticket.seal(token).ok_or_else(failed)?;
        let store = &app.tickets.store;
        let inserted = store.insert(ticket.id(), sealed, &app.pools, caller.holder());
        inserted.map_err(|reason| limits::exhausted(&app, caller, reason))?;
    }
    let mut reply = rendered(&IssuedTicket {
        ticket: ticket.text(),
        expires_in: StreamTicket::LIFETIME.as_secs(),
    })?;
    let no_store = HeaderValue::from_static("no-store");
    reply.headers_mut().insert(CACHE_CONTROL, no_store);
    Ok(reply)
}

/// Removes the tickets from a stream's query string, and returns the last one. A `ticket` parameter whose value does
/// not look like a ticket stays, because it may filter a view's column of that name.
pub(super) fn take(rules: &Rules, parts: &mut request::Parts) -> Option<String> {
    let query = parts.uri.query().filter(|_| rules.is_stream)?;
    let ticket = query.rsplit('&').find_map(ticket_in)?.to_owned();
    let rest = query.split('&').filter(|pair| ticket_in(pair).is_none());
    let rest: Vec<&str> = rest.collect();
    let target = format!("{}?{}", parts.uri.path(), rest.join("&"));
    // Cannot fail: removing parameters leaves a valid target.
    let mut uri = parts.uri.clone().into_parts();
    uri.path_and_query = Some(PathAndQuery::try_from(target).ok()?);
    parts.uri = Uri::from_parts(uri).ok()?;
    Some(ticket)
}

fn ticket_in(pair: &str) -> Option<&str> {
    let value = pair.strip_prefix("ticket=")?;
    value.starts_with(StreamTicket::PREFIX).then_some(value)
}

/// The token that a ticket stands for.
///
/// # Errors
/// 401 `unauthenticated`; 503 if the issuing node is unreachable.
pub(super) async fn redeem(
    app: &App,
    connection: &ConnectionState,
    rules: &Rules,
    text: &str,
) -> Result<String, Box<Problem>> {
    let token = match StreamTicket::parse(text) {
        Some(ticket) if ticket.node == app.node_id => {
            let sealed = app.tickets.store.get(&ticket.id());
            sealed.and_then(|sealed| ticket.open(&sealed))
        }
        Some(ticket) => ask_issuer(app, &ticket).await?,
        None => None,
    };
    token.ok_or_else(|| {
        let reason =
            "the ticket is unknown or has expired; get a new one with POST /v1/stream-tickets";
        record_unauthenticated(app, Some(connection), Some(rules), &reason);
        Box::new(Problem::new(Code::Unauthenticated, reason).challenge(INVALID_TOKEN))
    })
}

async fn ask_issuer(app: &App, ticket: &StreamTicket) -> Result<Option<String>, Problem> {
    let Some(queries) = &app.queries else {
        return Ok(None);
    };
    let Ok(_permit) = app.tickets.lookups.try_acquire() else {
        let detail = "too many tickets are being verified with the nodes that issued them";
        return Err(Problem::new(Code::Overloaded, detail));
    };
    let since = Instant::now();
    let query = Query {
        posts: false,
        target: format!("{LOOKUP_PATH}{}", ticket.id()),
        headers: Vec::new(),
        is_large: false,
        since,
        deadline: since + app.limits.answer_within(),
    };
    match Box::pin(queries.ask(&query, QueryTarget::Only(ticket.node))).await {
        // There is no need to check the status, because an error body fails to decrypt.
        Ok((_, answer)) => Ok(ticket.open(&answer.body)),
        Err(Unanswered::NoMember(_)) => Ok(None),
        Err(_) => {
            let detail = "the node that issued the ticket is unreachable; get a new ticket with POST \
                          /v1/stream-tickets";
            Err(Problem::new(Code::NotReady, detail))
        }
    }
}
