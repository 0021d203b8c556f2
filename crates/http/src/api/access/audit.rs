//! Records operator actions, and answers `GET /v1/audit`.
//!
//! A request is audited if it uses the `operate`, `erase:` or `deploy:` permission and is not a read. An action does
//! not wait for a quorum, because operators must be able to act without one. It is written to the node's log output
//! before it runs, and its audit entry is stored as soon as possible afterwards. A standby or a sealed cluster stores
//! no audit entries, so it logs the outcome too.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use http::Uri;
use http::{StatusCode, request};
use jiff::Timestamp;
use phalanx_actors::request::FailureKind;
use phalanx_answers::access::{AuditEntry, AuditPage};
use phalanx_auth::Need;
use phalanx_auth::audit::{self, AuditWriter, Entry};
use phalanx_base::timeline::Mode;
use phalanx_base::util::Backoff;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::caller;
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::AppState;
use crate::metrics::audit_entries;
use crate::request::query;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, limit, query, string};
use crate::routes::{NodeRole, Permission};

/// The maximum number of audit entries that may wait for a quorum to store them. Further entries are only logged.
const MAX_PENDING: usize = 1024;
/// How long an entry waits for a quorum.
const STORE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the response waits for its audit entry to be stored.
const ANSWER_DELAY: Duration = Duration::from_secs(2);
/// Larger bodies are left out of the entry.
const MAX_BODY_BYTES: usize = 4096;
const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1000;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let cursor = "A `next_cursor`, or the `number` of the last entry seen.";
    vec![
        Endpoint::get("/v1/audit", list)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readAudit",
                Tag::OPERATION,
                "Read the audit trail of operator actions",
            )
            .parameters([query("cursor", cursor, string()), limit(DEFAULT_LIMIT)])
            .reply::<AuditPage>(200, "Oldest first.")
            .problems(&[400, 500, 503]),
    ]
}

/// Writes this node's audit entries.
#[derive(Debug)]
pub(crate) struct Auditor {
    writer: AuditWriter,
    pending: Semaphore,
}

impl Default for Auditor {
    fn default() -> Self {
        Self {
            writer: AuditWriter::default(),
            pending: Semaphore::new(MAX_PENDING),
        }
    }
}

/// An operator action in progress. If it is dropped before `finish`, as when the client disconnects, its audit
/// entry has no response status.
#[derive(Debug)]
pub(crate) struct Action {
    app: Arc<App>,
    entry: Option<Entry>,
    query: Option<String>,
}

/// Starts the audit entry of a mutating request, if it is an operator action.
pub(crate) fn begin(
    app: &Arc<App>,
    permission: Permission,
    parts: &request::Parts,
    body: &[u8],
) -> Option<Box<Action>> {
    let takes_operate = matches!(
        permission,
        Permission::Operate | Permission::OperateOnData | Permission::OperateOrOwn
    );
    let erases = permission == Permission::Erase;
    let deploys = matches!(permission, Permission::Deploy | Permission::SomeDeploy);
    let caller =
        caller(parts).filter(|it| erases || deploys || (takes_operate && it.may(Need::Operate)))?;
    let (time, method) = (Timestamp::now().to_string(), parts.method.as_str());
    // Omit an erasure's body, because it could name the erased person and the audit trail is never purged.
    // Also omit a deployed module's source, which is stored elsewhere.
    let is_source =
        permission == Permission::SomeDeploy || (deploys && parts.method == http::Method::PUT);
    let text = std::str::from_utf8(body)
        .ok()
        .filter(|_| !erases && !is_source);
    let text = text.filter(|text| (1..=MAX_BODY_BYTES).contains(&text.len()));
    let (principal, path) = (caller.principal(), parts.uri.path());
    phalanx_base::info!(principal, method, path, "operator action");
    let entry = Entry {
        time,
        principal: principal.to_owned(),
        node: app.node_id,
        method: method.to_owned(),
        path: path.to_owned(),
        body: text.map(str::to_owned),
        status: None,
    };
    Some(Box::new(Action {
        app: Arc::clone(app),
        entry: Some(entry),
        query: parts.uri.query().map(str::to_owned),
    }))
}

impl Action {
    /// Records the outcome, and waits briefly for the audit entry to be stored. A sealed cluster or a standby does not
    /// wait, since that would prolong the downtime while the standby takes over.
    pub(crate) async fn finish(mut self: Box<Self>, status: StatusCode) {
        if let Some(task) = self.record(Some(status))
            && self.app.timeline.mode() == Mode::Serving
        {
            let _elapsed = tokio::time::timeout(ANSWER_DELAY, task).await;
        }
    }

    fn record(&mut self, status: Option<StatusCode>) -> Option<JoinHandle<()>> {
        let mut entry = self.entry.take()?;
        entry.status = status.map(|status| status.as_u16());
        // Do not record the body or query of a refused request: they may hold anything, such as a misplaced secret.
        if status.is_some_and(|status| status.is_client_error()) {
            entry.body = None;
        } else if let Some(query) = &self.query {
            // A cursor may hold the hash of a value that a purge must remove.
            let kept = query.split('&').filter(|it| !it.starts_with("cursor="));
            for (index, parameter) in kept.enumerate() {
                entry
                    .path
                    .extend([if index == 0 { "?" } else { "&" }, parameter]);
            }
        }
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        Some(runtime.spawn(store(Arc::clone(&self.app), entry)))
    }
}

impl Drop for Action {
    fn drop(&mut self) {
        drop(self.record(None));
    }
}

async fn store(app: Arc<App>, entry: Entry) {
    let key = uuid::Uuid::new_v4().to_string();
    let deadline = Instant::now() + STORE_TIMEOUT;
    let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
    let mut stop_signal = app.stop_signal.subscribe();
    let Auditor { writer, pending } = &app.auditor;
    let slot = pending.try_acquire();
    let mut reason = "too many audit entries are waiting to be stored".to_owned();
    while slot.is_ok() && Instant::now() < deadline {
        let append = writer.append(&app.router, &entry, &key, app.limits.answer_within());
        match Box::pin(append).await {
            Ok(()) => return audit_entries("stored").increment(1),
            Err(failure) if matches!(failure.kind, FailureKind::Standby | FailureKind::Sealed) => {
                return log_outcome(&entry);
            }
            Err(failure) => reason = failure.detail,
        }
        let stops = async { stop_signal.wait_for(|over| *over).await.is_ok() };
        if tokio::time::timeout(backoff.next(), stops).await.is_ok() {
            break;
        }
    }
    audit_entries("logged").increment(1);
    let Entry {
        time,
        principal,
        method,
        path,
        status,
        ..
    } = entry;
    phalanx_base::error!(
        time,
        principal,
        method,
        path,
        status,
        reason,
        "failed to store an audit entry"
    );
}

fn log_outcome(entry: &Entry) {
    let (principal, method, path) = (&*entry.principal, &*entry.method, &*entry.path);
    let status = entry.status;
    phalanx_base::info!(
        principal,
        method,
        path,
        status,
        "operator action finished; a standby or a sealed cluster stores no audit entry"
    );
}

/// Answers with a page of the trail, oldest entry first.
async fn list(State(app): AppState, uri: Uri) -> Answered {
    let [cursor, limit] = query::parse(uri.query(), ["cursor", "limit"])?;
    let most = i64::MAX.unsigned_abs();
    let after = cursor.map_or(Ok(0), |text| query::number("cursor", &text, 0..=most))?;
    let limit = limit.map_or(Ok(DEFAULT_LIMIT), |text| {
        query::number("limit", &text, 1..=MAX_LIMIT)
    })?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let page = audit::read(&app.router, after, limit, app.limits.answer_within());
    let (entries, has_more) = Box::pin(page).await.map_err(Problem::from)?;
    let last = entries.last().filter(|_| has_more);
    let next_cursor = last.map(|(number, _)| number.to_string());
    let show = |(number, entry): (u64, Entry)| AuditEntry {
        number,
        time: entry.time,
        principal: entry.principal,
        node: entry.node,
        method: entry.method,
        path: entry.path,
        body: serde_json::from_str(&entry.body.unwrap_or_default()).unwrap_or_default(),
        status: entry.status,
    };
    let entries = entries.into_iter().map(show).collect();
    rendered(&AuditPage {
        entries,
        next_cursor,
    })
}
