//! Opens sessions with PostgreSQL, directly or through a connection pooler in session mode.
//!
//! Settings are made with `SET` after connecting: PgBouncer refuses them as startup parameters, or drops
//! them.

use std::fmt;
use std::time::Duration;

use phalanx_base::settings::values::store_address::SCHEMA;
use phalanx_base::settings::values::store_address::password_file::PasswordFile;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _, Row as _};

use crate::state::error::StoreError;

/// How long opening a connection may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `is_multiplexed` waits for the second connection with which it probes for a connection pooler.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of every session. They make the server end the session of an isolated or frozen node, which frees the
/// writer lock. They also make it cancel a statement soon after the node has given up on it (see `SILENCE_TIMEOUT`).
/// With a pooler, the `tcp_*` settings apply to the pooler's connection to the server, not to the node's.
const SETTINGS: [(&str, &str); 10] = [
    ("search_path", SCHEMA),
    // A cached plan would go on scanning a table that was once small, and cannot tell a rare value from a common one.
    ("plan_cache_mode", "force_custom_plan"),
    ("client_min_messages", "warning"),
    ("tcp_keepalives_idle", "5"),
    ("tcp_keepalives_interval", "2"),
    ("tcp_keepalives_count", "3"),
    ("tcp_user_timeout", "10000"),
    ("lock_timeout", "5000"),
    ("statement_timeout", "65000"),
    ("idle_in_transaction_session_timeout", "60000"),
];

/// Further settings of the sessions that answer queries. No client waits longer than this `statement_timeout`.
const READER_SETTINGS: [(&str, &str); 2] = [
    ("default_transaction_read_only", "on"),
    ("statement_timeout", "30000"),
];

/// How to reach the server and log in.
#[derive(Clone)]
pub(crate) struct Connector {
    options: PgConnectOptions,
    /// Read for each connection, so that the password can change while the node runs.
    password_file: Option<PasswordFile>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the connection options, because they contain the password.
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    pub(crate) fn new(options: PgConnectOptions, password_file: Option<PasswordFile>) -> Self {
        let options = options
            // PgBouncer refuses this startup parameter, and read models have no floats.
            .extra_float_digits(None)
            .statement_cache_capacity(256)
            .disable_statement_logging();
        Self {
            options,
            password_file,
        }
    }

    /// The options with the password that the node started with.
    pub(super) fn initial_options(&self) -> PgConnectOptions {
        self.options.clone()
    }

    /// The options with the password file's current content, and a hint for authentication errors.
    pub(super) async fn current_options(&self) -> (PgConnectOptions, Option<String>) {
        let options = self.options.clone();
        let Some(file) = self.password_file.clone() else {
            return (options, None);
        };
        match tokio::task::spawn_blocking(move || file.read()).await {
            Ok(Ok(password)) => {
                let hint = format!("the password is from {}", password.origin);
                (options.password(&password.text), Some(hint))
            }
            Ok(Err(why)) => {
                let hint = format!("neither the URL nor PGPASSWORD has a password, and {why}");
                (options, Some(hint))
            }
            // The node is stopping.
            Err(_) => (options, None),
        }
    }

    /// Opens a session.
    pub(crate) async fn connect(&self) -> Result<PgConnection, StoreError> {
        let (options, hint) = self.current_options().await;
        let mut connection = match (in_time(Box::pin(options.connect())).await, hint) {
            (Err(StoreError::Sql(error)), Some(hint)) if is_wrong_password(&error) => {
                return Err(StoreError::Away(format!("{error}; {hint}")));
            }
            (connected, _) => connected?,
        };
        // Check before any `SET`, which would leak to the pooler's other clients.
        if is_multiplexed(&mut connection, &options).await? {
            return Err(StoreError::Away(
                "the connection pooler shares sessions between clients (transaction or statement \
                 mode); use its session mode, or connect to PostgreSQL directly"
                    .to_owned(),
            ));
        }
        in_time(set(&mut connection, &SETTINGS)).await?;
        Ok(connection)
    }
}

/// Whether a new connection may have been refused for its password. PgBouncer reports that as a protocol
/// violation.
pub(super) fn is_wrong_password(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(|error| error.code());
    matches!(code.as_deref(), Some("28P01" | "28000" | "08P01"))
}

/// Configures a query session.
pub(super) async fn set_up_reader(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    set(connection, &[&SETTINGS[..], &READER_SETTINGS].concat()).await?;
    // Cancels queries whose client has disconnected. Needs PostgreSQL 14.
    let _unknown = set(connection, &[("client_connection_check_interval", "1000")]).await;
    Ok(())
}

/// Returns the database's encoding if it cannot store all of Unicode, and otherwise `None`. `SQL_ASCII` can, because
/// it stores bytes without converting them.
pub(crate) async fn narrow_encoding(
    connection: &mut PgConnection,
) -> Result<Option<String>, StoreError> {
    let row = in_time(sqlx::raw_sql("SHOW server_encoding").fetch_one(connection)).await?;
    let encoding: String = row.try_get(0)?;
    Ok((!["UTF8", "SQL_ASCII"].contains(&&*encoding)).then_some(encoding))
}

async fn set(connection: &mut PgConnection, settings: &[(&str, &str)]) -> Result<(), sqlx::Error> {
    let statement = |(name, value): &(&str, &str)| format!("SET {name} = '{value}';");
    let text: String = settings.iter().map(statement).collect();
    sqlx::raw_sql(AssertSqlSafe(text))
        .execute(connection)
        .await?;
    Ok(())
}

/// Whether a pooler moves this connection between server sessions, or gives its session to another connection. That
/// would break the writer lock, the settings and prepared statements, which all belong to a session.
///
/// `true` is certain, but `false` is not: a busy pooler may by chance behave as if it were in session mode.
async fn is_multiplexed(
    connection: &mut PgConnection,
    options: &PgConnectOptions,
) -> Result<bool, StoreError> {
    let own = in_time(backend_pid(connection)).await?;
    if in_time(backend_pid(connection)).await? != own {
        return Ok(true);
    }
    let other = async {
        let mut other = options.connect().await?;
        let pid = backend_pid(&mut other).await?;
        other.close().await.map(|()| pid)
    };
    // Ignore a failure of the second connection: it may be due to a connection limit, and says nothing about the
    // pooling mode.
    let other = tokio::time::timeout(PROBE_TIMEOUT, Box::pin(other)).await;
    Ok(
        matches!(other, Ok(Ok(pid)) if pid == own)
            || in_time(backend_pid(connection)).await? != own,
    )
}

async fn backend_pid(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    let row = sqlx::raw_sql("SELECT pg_backend_pid()").fetch_one(connection);
    row.await?.try_get(0)
}

async fn in_time<T>(step: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, StoreError> {
    match tokio::time::timeout(CONNECT_TIMEOUT, step).await {
        Ok(done) => Ok(done?),
        Err(_) => Err(StoreError::Away(format!(
            "the server did not respond within {CONNECT_TIMEOUT:?}"
        ))),
    }
}
