//! A Redis client and its request loop. It uses one connection, with one command in flight.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Cmd, IntoConnectionInfo as _, RedisResult};
use tokio::time::Instant;

use crate::account::record;
use crate::driver::{Choices, ClientStats, Next, Window, event_type};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a connection without Nagle's delay. Replies have no deadline, since the crate's default of
/// half a second would end a run at the first slow fsync.
pub(crate) async fn connect(address: SocketAddr) -> RedisResult<MultiplexedConnection> {
    let info = (address.ip().to_string(), address.port())
        .into_connection_info()?
        .set_tcp_settings(TcpSettings::default().set_nodelay(true));
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(None);
    redis::Client::open(info)?
        .get_multiplexed_async_connection_with_config(&config)
        .await
}

pub(crate) struct Client {
    connection: MultiplexedConnection,
    /// The hash of the script that changes an account.
    script: String,
    choices: Choices,
}

impl Client {
    pub(crate) fn new(connection: MultiplexedConnection, script: String, choices: Choices) -> Self {
        Self {
            connection,
            script,
            choices,
        }
    }

    /// Sends the next command when the last one is answered, until the window ends.
    pub(crate) async fn run(mut self, window: Window) -> io::Result<ClientStats> {
        let mut seen = ClientStats::new().map_err(io::Error::other)?;
        let mut now = Instant::now();
        while now < window.end {
            let begun = now;
            let next = self.choices.next();
            let command = self.command(next);
            let is_error = match command.exec_async(&mut self.connection).await {
                Ok(()) => false,
                // Server errors have a code; connection errors do not.
                Err(error) if error.code().is_some() => true,
                Err(error) => return Err(io::Error::other(error)),
            };
            now = Instant::now();
            if begun < window.from {
                continue;
            }
            if is_error {
                seen.error();
            } else {
                seen.answer(next, now.duration_since(begun));
            }
        }
        Ok(seen)
    }

    fn command(&self, next: Next) -> Cmd {
        // Preallocate enough for either command, so that the buffer is never reallocated.
        let mut command = Cmd::with_capacity(8, 512);
        match next {
            Next::Read(number) => command
                .arg("HMGET")
                .arg(account_key(number))
                .arg(&["owner", "currency", "balance", "sequence"][..]),
            Next::Change(number, amount) => command
                .arg("EVALSHA")
                .arg(&self.script)
                .arg(2)
                .arg(account_key(number))
                .arg(format!("events:{number:08}"))
                .arg(amount)
                .arg(record(
                    &format!("bench-{number:08}"),
                    event_type(amount),
                    100,
                    amount,
                )),
        };
        command
    }
}

pub(crate) fn account_key(number: u64) -> String {
    format!("account:{number:08}")
}
