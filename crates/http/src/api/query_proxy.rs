//! Proxies read-model requests to another member, and serves the requests that other members proxy
//! here.
//!
//! It converts between HTTP and the wire format and selects the headers to forward. A request from
//! another member is never forwarded again. Invariant: the client gets the serving member's status,
//! relevant headers and body, byte for byte.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::uri::{PathAndQuery, Uri};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, request};
use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::protocol::{Header, QueryRequest, QueryResponse};
use phalanx_cluster::remote::queries::{self, Query, QueryTarget, Unanswered};
use phalanx_projection::{LinkGrants, RowFilter};
use tokio::time::Instant;

use super::admin::cluster::unknown_node;
use super::app::App;
use super::segments::decode;
use crate::request::query;
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, reply};
use crate::routes::{NodeRole, Rules};

/// The long-poll timeout for a page of changes, in milliseconds. Between nodes only.
pub(crate) const PAGE_WAIT: HeaderName = HeaderName::from_static("phalanx-page-wait");
/// The id at which to resume after a page of changes. Between nodes only.
pub(crate) const RESUME_ID: HeaderName = HeaderName::from_static(RESUME_ID_NAME);
pub(crate) const RESUME_ID_NAME: &str = "phalanx-place";
/// Names the member to ask instead; see [`queries::ASK`].
pub(crate) const ASK: HeaderName = HeaderName::from_static(queries::ASK);

/// The header that names the view, and thus the store, if the request path does not.
pub(crate) const SUBJECT: &str = "phalanx-view";

/// Request headers that are forwarded to the member.
const FORWARDED_REQUEST_HEADERS: [&str; 4] =
    ["prefer", "traceparent", "last-event-id", "phalanx-max-lag"];
/// Response headers that are relayed to the client.
pub(crate) const RELAYED_RESPONSE_HEADERS: [&str; 5] = [
    "content-type",
    "cache-control",
    "retry-after",
    "allow",
    "preference-applied",
];

/// Separates the target (path and query) of a forwarded request from the JSON row filter that follows it. A URI
/// cannot contain a space, so no client can send a filter.
pub(crate) const FILTER_SEPARATOR: char = ' ';

/// The size limit of a response to another member or to the in-process client. It leaves ample room, since a
/// page of rows ends soon after it exceeds 4 MiB.
pub(crate) const MAX_ANSWER: usize = 32 << 20;

/// Marks a request that another member forwarded, with its time budget.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Forwarded {
    /// How long the client had already waited when the request reached this node.
    waited: Duration,
    /// When the forwarding member times out.
    deadline: Instant,
}

impl Forwarded {
    /// The time budget of a request that has not waited yet and must be answered by `deadline`.
    pub(crate) fn until(deadline: Instant) -> Self {
        let waited = Duration::ZERO;
        Self { waited, deadline }
    }

    /// The remainder of `wait`, capped so that the response arrives before the deadline.
    pub(crate) fn remaining_wait(self, wait: Duration) -> Duration {
        let rest = self.deadline.saturating_duration_since(Instant::now());
        let margin = (rest / 10).min(Duration::from_millis(100));
        wait.saturating_sub(self.waited).min(rest - margin)
    }
}

/// Marks a request of the in-process client. It is trusted, and forwarded like any client's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InProcess;

pub(crate) fn is_in_process(parts: &request::Parts) -> bool {
    parts.extensions.get::<InProcess>().is_some()
}

/// Whether a request came from another member.
pub(crate) fn is_forwarded(parts: &request::Parts) -> bool {
    parts.extensions.get::<Forwarded>().is_some()
}

/// Refuses a request from another member to an endpoint that is not about read models.
pub(crate) fn check_forwardable(role: NodeRole) -> Result<(), Problem> {
    match role {
        NodeRole::Views | NodeRole::ViewChanges | NodeRole::Projections => Ok(()),
        NodeRole::Any | NodeRole::Gateway | NodeRole::Events => {
            let detail = "requests of this kind cannot be forwarded";
            Err(Problem::new(Code::NotFound, detail))
        }
    }
}

/// The member to forward to, if any. On projection routes, removes `node` from the query.
///
/// # Errors
/// 400 `invalid-query`.
pub(crate) fn forward_target(
    app: &App,
    parts: &mut request::Parts,
    role: NodeRole,
) -> Result<Option<QueryTarget>, Box<Problem>> {
    let named = match role {
        NodeRole::Projections => take_node(parts)?,
        _ => None,
    };
    Ok(match named {
        Some(node) if node == app.node_id => None,
        Some(node) => Some(QueryTarget::Only(node)),
        None => fallback_target(app, &subject(parts.uri.path())),
    })
}

/// Returns `Some(QueryTarget::Any)` if this node lacks the view's store, so that queries must be forwarded to
/// another member. Returns `None` otherwise.
pub(crate) fn fallback_target(app: &App, view: &str) -> Option<QueryTarget> {
    let lacks_all = !app.roles.contains(&Role::Query) && !app.views.has_stores();
    (lacks_all || app.views.is_elsewhere(view)).then_some(QueryTarget::Any)
}

/// The view or projection in a request path; empty if there is none.
pub(crate) fn subject(target: &str) -> Cow<'_, str> {
    let rest = target.strip_prefix("/v1/views/");
    let rest = rest.or_else(|| target.strip_prefix("/v1/projections/"));
    let name = rest.and_then(|rest| rest.split(['/', '?', FILTER_SEPARATOR]).next());
    name.and_then(decode).unwrap_or_default()
}

/// Removes and returns the query parameter `node`.
fn take_node(parts: &mut request::Parts) -> Result<Option<u64>, Box<Problem>> {
    let mut named = None;
    let mut rest: Vec<&str> = Vec::new();
    for pair in parts.uri.query().unwrap_or_default().split('&') {
        match pair.strip_prefix("node=") {
            Some(node) if named.is_none() => {
                named = Some(query::number("node", node, 1..=i64::MAX.unsigned_abs())?);
            }
            Some(_) => {
                let detail = "query parameter `node` appears twice";
                return Err(Box::new(Problem::query("node", detail)));
            }
            None => rest.push(pair),
        }
    }
    if named.is_some() {
        let query = rest.join("&");
        let path = parts.uri.path();
        let target = if query.is_empty() {
            path.to_owned()
        } else {
            format!("{path}?{query}")
        };
        // Replace only the path and query. Over HTTP/2 the URI also holds the authority, which the host check
        // needs. Removing a parameter cannot make the URI invalid.
        let mut uri = parts.uri.clone().into_parts();
        uri.path_and_query = PathAndQuery::try_from(target).ok();
        if let Ok(uri) = Uri::from_parts(uri) {
            parts.uri = uri;
        }
    }
    Ok(named)
}

/// The wire form of a request.
pub(crate) fn query_of(app: &App, parts: &request::Parts) -> Query {
    let since = Instant::now();
    let target = parts.uri.path_and_query().map(PathAndQuery::as_str);
    let mut headers = select_headers(&parts.headers, FORWARDED_REQUEST_HEADERS);
    headers.push(link_grants(parts).unwrap_or(&LinkGrants::All).header());
    Query {
        posts: parts.method == Method::POST,
        target: with_row_filter(target.unwrap_or("/"), parts),
        headers,
        is_large: true,
        since,
        deadline: since + app.limits.answer_within(),
    }
}

/// The request's row filter, set by this node or the forwarding member.
pub(crate) fn row_filter(parts: &request::Parts) -> Option<&Arc<RowFilter>> {
    parts.extensions.get()
}

/// Which rows the caller may see when a query follows links to other views. Set by this node or by the
/// forwarding member. `None` means unrestricted.
pub(crate) fn link_grants(parts: &request::Parts) -> Option<&LinkGrants> {
    parts.extensions.get()
}

/// Appends the request's row filter to a target, for forwarding.
pub(crate) fn with_row_filter(target: &str, parts: &request::Parts) -> String {
    let Some(filter) = row_filter(parts) else {
        return target.to_owned();
    };
    let filter = serde_json::to_string(&**filter).unwrap_or_default();
    format!("{target}{FILTER_SEPARATOR}{filter}")
}

/// The inverse of [`with_row_filter`]. An unparsable filter stays in the target, which makes the URI invalid,
/// so the request fails instead of running unfiltered.
fn split_row_filter(target: &str) -> (&str, Option<RowFilter>) {
    if let Some((uri, filter)) = target.split_once(FILTER_SEPARATOR)
        && let Ok(filter) = serde_json::from_str::<RowFilter>(filter)
    {
        return (uri, Some(filter));
    }
    (target, None)
}

/// Forwards the request, and relays the member's response.
pub(crate) async fn answer(
    app: &App,
    parts: &request::Parts,
    rules: &Rules,
    destination: QueryTarget,
) -> Answered {
    let mut query = query_of(app, parts);
    if let Some(timeout) = rules.forward_timeout {
        query.deadline = query.since + timeout;
    }
    let (_, answer) = ask(app, &query, destination).await?;
    Ok(reply_of(answer))
}

/// Sends a query to another member.
///
/// # Errors
/// 503 when no member is reachable or answers in time, 504 when the outcome is unknown.
pub(crate) async fn ask(
    app: &App,
    query: &Query,
    destination: QueryTarget,
) -> Result<(u64, QueryResponse), Box<Problem>> {
    ask_until(app, query, destination, &|_| true).await
}

/// Asks one member after another, until an answer is usable.
///
/// # Errors
/// As [`ask`].
pub(crate) async fn ask_until(
    app: &App,
    query: &Query,
    destination: QueryTarget,
    is_usable: &(dyn Fn(&QueryResponse) -> bool + Sync),
) -> Result<(u64, QueryResponse), Box<Problem>> {
    let view = match query.headers.iter().find(|(name, _)| name == SUBJECT) {
        Some((_, view)) => String::from_utf8_lossy(view),
        None => subject(&query.target),
    };
    let store = app.views.store_of(&view);
    let asked = match app.queries.as_ref().map(|it| it.of_store(store.clone())) {
        Some(queries) => Box::pin(queries.ask_until(query, destination, is_usable)).await,
        None => Err(Unanswered::Nobody("there are no other members".to_owned())),
    };
    asked.map_err(|error| {
        let mut detail = error.to_string();
        if matches!(error, Unanswered::Nobody(_)) && !matches!(destination, QueryTarget::Only(_))
            && let Some(nodes) = app.views.directory().elsewhere.get(&store)
            && !nodes.is_empty() {
            detail = format!(
                "the view is in the store `{store}`, but none of that store's nodes can serve it now \
                 (`stores.{store}.nodes` = {nodes:?}); GET /v1/cluster lists the members and their roles"
            );
        }
        Box::new(match error {
            Unanswered::NoMember(_) => unknown_node(app, &detail).with("parameter", "node"),
            Unanswered::Nobody(_) => {
                Problem::new(Code::NotReady, detail).with("role", Role::Query.name())
            }
            Unanswered::Busy => Problem::new(Code::Overloaded, detail),
            Unanswered::Late(reason) => {
                phalanx_base::debug!(%reason, "no member answered the forwarded query in time");
                timed_out(false, app.limits.answer_within())
            }
            Unanswered::Unknown(_) => Problem::new(Code::OutcomeUnknown, detail),
        })
    })
}

/// Converts a member's response into a reply to the client.
pub(crate) fn reply_of(answer: QueryResponse) -> Reply {
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut reply = reply(status, answer.body);
    for (name, value) in &answer.headers {
        let known = RELAYED_RESPONSE_HEADERS.iter().find(|known| *known == name);
        if let (Some(known), Ok(value)) = (known, HeaderValue::from_bytes(value)) {
            let name = HeaderName::from_static(known);
            reply.headers_mut().insert(name, value);
        }
    }
    reply
}

/// The named headers, in wire form.
pub(crate) fn select_headers<'n>(
    headers: &http::HeaderMap,
    names: impl IntoIterator<Item = &'n str>,
) -> Vec<Header> {
    let mut picked = Vec::new();
    for name in names {
        let values = headers.get_all(name).iter();
        picked.extend(values.map(|value| (name.to_owned(), value.as_bytes().to_vec())));
    }
    picked
}

pub(crate) fn request_of(query: &QueryRequest) -> http::Result<Request<Body>> {
    let millis = |count: u32| Duration::from_millis(u64::from(count));
    let method = if query.posts {
        Method::POST
    } else {
        Method::GET
    };
    let (target, filter) = split_row_filter(&query.target);
    let mut request = Request::builder().method(method).uri(target);
    if let Some(filter) = filter {
        request = request.extension(Arc::new(filter));
    }
    for (name, value) in &query.headers {
        if FORWARDED_REQUEST_HEADERS.contains(&name.as_str()) || name == PAGE_WAIT.as_str() {
            request = request.header(name, value.as_slice());
        }
    }
    request = request.extension(LinkGrants::from_headers(&query.headers));
    let forwarded = Forwarded {
        waited: millis(query.waited_ms),
        deadline: Instant::now() + millis(query.time_left_ms),
    };
    request.extension(forwarded).body(Body::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(target: &str) -> request::Parts {
        let request = Request::builder().uri(target).body(());
        request.unwrap().into_parts().0
    }

    #[test]
    fn the_node_that_is_named_is_taken_out_of_the_query() {
        for (target, node, rest) in [
            ("/v1/projections?node=3", Some(3), "/v1/projections"),
            ("/p?limit=2&node=3&after=4", Some(3), "/p?limit=2&after=4"),
            ("/p?limit=2", None, "/p?limit=2"),
            ("/p", None, "/p"),
        ] {
            let mut parts = parts(target);
            assert_eq!(take_node(&mut parts).unwrap(), node);
            assert_eq!(parts.uri.to_string(), rest);
        }
        for bad in ["/p?node=0", "/p?node=x", "/p?node=", "/p?node=1&node=2"] {
            assert!(take_node(&mut parts(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_member_applies_a_row_filter_or_refuses_the_request() {
        let filter = Arc::new(RowFilter(vec![phalanx_projection::ColumnFilter {
            column: "owner".to_owned(),
            values: vec!["a b#c?".to_owned()],
            prefixes: vec!["é:".to_owned()],
            is_list: false,
        }]));
        let received = |target: String| {
            request_of(&QueryRequest {
                posts: false,
                target,
                headers: Vec::new(),
                waited_ms: 0,
                time_left_ms: 1,
            })
        };
        for target in ["/v1/views/a", "/v1/views/a?limit=1", "/v1/views/a/changes?"] {
            let mut sent = parts(target);
            sent.extensions.insert(Arc::clone(&filter));
            let travels = with_row_filter(target, &sent);
            let (head, _) = received(travels.clone()).unwrap().into_parts();
            assert_eq!(head.uri, sent.uri);
            assert_eq!(row_filter(&head), Some(&filter));
            let newer = travels.replace(r#""values""#, r#""except":["x"],"values""#);
            assert!(received(newer).is_err());
        }
    }

    #[test]
    fn a_forwarded_request_has_no_links_unless_its_gateway_has_granted_them() {
        let none = LinkGrants::Only(std::collections::BTreeMap::new());
        for (headers, expected) in [
            (Vec::new(), &none),
            (vec![LinkGrants::All.header()], &LinkGrants::All),
        ] {
            let request = request_of(&QueryRequest {
                posts: false,
                target: "/v1/views/a?page[with]=b".to_owned(),
                headers,
                waited_ms: 0,
                time_left_ms: 1,
            });
            let (head, _) = request.unwrap().into_parts();
            assert_eq!(link_grants(&head), Some(expected));
        }
    }

    #[test]
    fn headers_that_are_for_nodes_only_reach_no_client() {
        let header = |name: &str| (name.to_owned(), b"3".to_vec());
        let names = ["retry-after", "phalanx-ask", "phalanx-place", "set-cookie"];
        let reply = reply_of(QueryResponse {
            status: 503,
            headers: names.map(header).to_vec(),
            body: bytes::Bytes::new(),
        });
        let left: Vec<_> = reply.headers().keys().map(HeaderName::as_str).collect();
        assert_eq!(left, ["retry-after"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_shrinks_by_what_was_waited_and_ends_before_the_deadline() {
        let second = Duration::from_secs(1);
        let forwarded = Forwarded {
            waited: second,
            deadline: Instant::now() + 5 * second,
        };
        assert_eq!(forwarded.remaining_wait(3 * second), 2 * second);
        assert_eq!(forwarded.remaining_wait(second / 2), Duration::ZERO);
        let most = Duration::from_millis(4900);
        assert_eq!(forwarded.remaining_wait(60 * second), most);
    }
}
