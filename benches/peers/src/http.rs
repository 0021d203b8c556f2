//! HTTP routes for account commands, account reads and transfers, backed by any `Store`.
//!
//! Idempotency keys, preconditions and justifications are accepted and ignored.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::ListenerExt;

use crate::account::{Account, Command, MoveMoney, Outcome, Refusal};

/// The storage backend of a compared system.
pub(crate) trait Store: Send + Sync + 'static {
    /// Executes a command, and returns once its event is as durable as this backend can make it.
    fn execute(
        &self,
        id: String,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, Refusal>> + Send;

    /// The account's present state.
    fn read(&self, id: &str) -> impl Future<Output = Result<Option<Account>, Refusal>> + Send;
}

/// A store that also has transactions.
pub(crate) trait Ledger: Store {
    /// Withdraws from one account and deposits into the other, atomically. Returns the withdrawal's outcome, then the
    /// deposit's.
    fn transfer(
        &self,
        transfer: &MoveMoney,
    ) -> impl Future<Output = Result<[Outcome; 2], Refusal>> + Send;
}

/// The extra route that a [`Ledger`] serves.
pub(crate) fn ledger_routes<S: Ledger>() -> Router<Arc<S>> {
    Router::new().route("/v1/transactions/MoveMoney", post(transfer::<S>))
}

/// Starts a runtime and serves the store.
pub(crate) fn serve(
    listen: SocketAddr,
    store: impl Store,
) -> Result<(), Box<dyn std::error::Error>> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(serve_in_runtime(listen, store, Router::new()))
}

/// Serves a store until SIGTERM.
pub(crate) async fn serve_in_runtime<S: Store>(
    listen: SocketAddr,
    store: S,
    own_routes: Router<Arc<S>>,
) -> Result<(), Box<dyn std::error::Error>> {
    let router = own_routes
        .route(
            "/v1/aggregates/account/{id}/commands/{command}",
            post(command::<S>),
        )
        .route("/v1/aggregates/account/{id}", get(read::<S>))
        .with_state(Arc::new(store));
    let listener = tokio::net::TcpListener::bind(listen)
        .await?
        .tap_io(|socket| {
            if let Err(error) = socket.set_nodelay(true) {
                eprintln!("phalanx-peers: failed to set TCP_NODELAY: {error}");
            }
        });
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let server = axum::serve(listener, router);
    tokio::select! {
        result = server => Ok(result?),
        _ = terminate.recv() => Ok(()),
    }
}

async fn command<S: Store>(
    State(store): State<Arc<S>>,
    Path((id, name)): Path<(String, String)>,
    body: Bytes,
) -> Response {
    let outcome = match Command::parse(&name, &body) {
        Ok(command) => store.execute(id.clone(), command).await,
        Err(refusal) => Err(refusal),
    };
    match outcome {
        Ok(outcome) => committed(&id, &outcome),
        Err(refusal) => refused(&refusal),
    }
}

async fn transfer<S: Ledger>(State(store): State<Arc<S>>, body: Bytes) -> Response {
    let Ok(transfer) = serde_json::from_slice::<MoveMoney>(&body) else {
        return refused(&Refusal::Malformed);
    };
    let [withdrawn, deposited] = match store.transfer(&transfer).await {
        Ok(outcomes) => outcomes,
        Err(refusal) => return refused(&refusal),
    };
    let position = format!("0:{}", deposited.position);
    let body = format!(
        r#"{{"position":"{position}","results":[{},{}]}}"#,
        result(&transfer.from, &withdrawn),
        result(&transfer.to, &deposited)
    );
    let headers = [
        (CONTENT_TYPE, "application/json".to_owned()),
        (HeaderName::from_static("phalanx-position"), position),
    ];
    (headers, body).into_response()
}

async fn read<S: Store>(State(store): State<Arc<S>>, Path(id): Path<String>) -> Response {
    let account = match store.read(&id).await {
        Ok(Some(account)) => account,
        Ok(None) => return problem(StatusCode::NOT_FOUND, "aggregate-not-found", ""),
        Err(refusal) => return refused(&refusal),
    };
    let state = match serde_json::to_string(&account) {
        Ok(state) => state,
        Err(error) => return refused(&Refusal::Store(error.to_string())),
    };
    let number = account.sequence_number;
    let body = format!(
        r#"{{"aggregate_type":"account","aggregate_id":"{id}","sequence_number":{number},"state":{state}}}"#
    );
    (
        [
            (CONTENT_TYPE, "application/json"),
            (ETAG, &format!("\"{number}\"")),
        ],
        body,
    )
        .into_response()
}

fn committed(id: &str, outcome: &Outcome) -> Response {
    let number = outcome.sequence_number;
    let status = if number == 1 {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let position = format!("0:{}", outcome.position);
    let headers = [
        (CONTENT_TYPE, "application/json".to_owned()),
        (ETAG, format!("\"{number}\"")),
        (HeaderName::from_static("phalanx-position"), position),
    ];
    (status, headers, result(id, outcome)).into_response()
}

/// The body that answers one command.
fn result(id: &str, outcome: &Outcome) -> String {
    let (number, position) = (outcome.sequence_number, outcome.position);
    format!(
        r#"{{"aggregate_type":"account","aggregate_id":"{id}","sequence_number":{number},"position":"0:{position}","events":[{{"type":"{}","sequence_number":{number}}}]}}"#,
        outcome.event_type
    )
}

fn refused(refusal: &Refusal) -> Response {
    match refusal {
        Refusal::Malformed => problem(StatusCode::BAD_REQUEST, "malformed-body", ""),
        Refusal::Rejected(code) => {
            problem(StatusCode::UNPROCESSABLE_ENTITY, "command-rejected", code)
        }
        Refusal::Store(reason) => {
            eprintln!("phalanx-peers: the store failed: {reason}");
            problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", "")
        }
    }
}

fn problem(status: StatusCode, code: &str, rejection: &str) -> Response {
    let body = format!(r#"{{"code":"{code}","rejection":"{rejection}"}}"#);
    (status, [(CONTENT_TYPE, "application/problem+json")], body).into_response()
}
