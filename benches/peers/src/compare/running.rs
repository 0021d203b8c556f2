//! A running contestant: its addresses, and its readiness and health checks.
//!
//! Dropping it stops its processes and removes its directory.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Deserialize;
use tempfile::TempDir;

use super::CompareError;
use super::client::{Client, Request};
use super::contestant::Contestant;
use super::process::Process;
use super::start::{START_TIMEOUT, streaming_standbys};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A started contestant. `processes` is declared before `directory`, so the servers stop before it is removed.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) contestant: Contestant,
    /// The addresses that clients connect to: a single one, or one for each node.
    pub(super) addresses: Vec<SocketAddr>,
    /// The PostgreSQL primary's socket directory and port, if it has standbys.
    pub(super) primary: Option<(PathBuf, u16)>,
    /// The addresses that the nodes of a Phalanx cluster use for traffic between themselves.
    pub(super) members: Vec<SocketAddr>,
    /// The clients' bearer token, if any.
    pub(super) token: Option<String>,
    /// Database processes first, then the nodes.
    pub(super) processes: Vec<Process>,
    pub(super) directory: TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Signal all first, so that no node waits for a peer that has not been signalled.
        for process in &mut self.processes {
            process.request_stop();
        }
    }
}

impl Running {
    /// The processes that listen at `addresses`, in that order.
    pub(super) fn nodes(&self) -> &[Process] {
        let databases = self.processes.len().saturating_sub(self.addresses.len());
        &self.processes[databases..]
    }

    /// Returns a new client for the node at index `at`, modulo the number of nodes.
    pub(super) fn client(&self, at: usize) -> Client {
        let address = self.addresses[at % self.addresses.len()];
        Client::new(address, self.token.as_deref())
    }

    /// The shards of Phalanx, as its first node sees them.
    pub(super) async fn shards(&self) -> Result<Vec<Shard>, CompareError> {
        let Shards { shards } = self.client(0).json(Request::get("/v1/shards")).await?;
        Ok(shards)
    }

    /// Waits until every node answers and is ready.
    pub(super) async fn ready(&mut self) -> Result<(), CompareError> {
        let give_up = Instant::now() + START_TIMEOUT;
        loop {
            self.check_alive()?;
            let Err(reason) = self.is_ready().await else {
                return Ok(());
            };
            if Instant::now() >= give_up {
                return Err(match self.processes.last() {
                    Some(process) => process.error(format!("after {START_TIMEOUT:?} {reason}")),
                    None => CompareError::Measure(reason),
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if the contestant has lost a node, which would invalidate the measurement.
    pub(super) async fn check_healthy(&mut self) -> Result<(), CompareError> {
        self.check_alive()?;
        self.is_ready().await.map_err(CompareError::Measure)
    }

    /// Fails if any of the contestant's processes has exited.
    pub(super) fn check_alive(&mut self) -> Result<(), CompareError> {
        self.processes.iter_mut().try_for_each(Process::check_alive)
    }

    /// Checks that the contestant is ready. The error describes what it is still waiting for.
    async fn is_ready(&self) -> Result<(), String> {
        for &address in &self.addresses {
            self.answers(address).await?;
        }
        if let Some((socket, port)) = &self.primary {
            let standbys = Box::pin(streaming_standbys(socket, *port)).await?;
            if standbys != 2 {
                return Err(format!("{standbys} of 2 standbys are synchronous"));
            }
        }
        if self.contestant == Contestant::Phalanx3 {
            let shards = self.shards().await.map_err(|error| error.to_string())?;
            if !leaders_are_spread(&shards) {
                let leaders: Vec<_> = shards.iter().map(|shard| shard.leader).collect();
                return Err(format!(
                    "leadership is not balanced yet; the shards are led by {leaders:?}"
                ));
            }
        }
        Ok(())
    }

    async fn answers(&self, address: SocketAddr) -> Result<(), String> {
        let path = match self.contestant {
            // Redis does not speak HTTP, so it counts as ready once it accepts a TCP connection.
            Contestant::Redis => {
                let connected = tokio::net::TcpStream::connect(address).await;
                return connected
                    .map(drop)
                    .map_err(|error| format!("{address}: {error}"));
            }
            Contestant::Etcd3 => "/health",
            Contestant::Restate => "/restate/health",
            _ => "/readyz",
        };
        // Systems without this endpoint answer 404, which counts as ready.
        match Client::new(address, None).send(Request::get(path)).await {
            Ok(reply) if reply.status != 503 => Ok(()),
            Ok(_) => Err(format!("{address} says that it is not ready")),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[derive(Debug, Deserialize)]
struct Shards {
    shards: Vec<Shard>,
}

/// A shard of Phalanx. Node ids count from 1.
#[derive(Debug, Deserialize)]
pub(super) struct Shard {
    pub(super) leader: Option<usize>,
    voters: Vec<usize>,
}

/// Whether leadership is balanced, so that no more leader transfers are expected. Each shard's leader may lead at most
/// one more shard than any other voter of that shard.
fn leaders_are_spread(shards: &[Shard]) -> bool {
    let led = |id: usize| shards.iter().filter(|s| s.leader == Some(id)).count();
    let stays = |shard: &Shard| {
        shard.leader.is_some_and(|leader| {
            let voters = &shard.voters;
            voters.contains(&leader) && voters.iter().all(|&id| led(leader) <= led(id) + 1)
        })
    };
    !shards.is_empty() && shards.iter().all(stays)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_spread_when_none_would_move_to_another_voter() {
        let spread = |leaders: &[Option<usize>], voters: &[usize]| {
            let shard = |&leader: &Option<usize>| Shard {
                leader,
                voters: voters.to_vec(),
            };
            leaders_are_spread(&leaders.iter().map(shard).collect::<Vec<_>>())
        };
        let leaders = [Some(1), Some(1), Some(2)];
        assert!(spread(&leaders, &[1, 2]));
        assert!(!spread(&leaders, &[1, 2, 3]));
        assert!(!spread(&leaders, &[]));
        assert!(!spread(&[Some(1), None], &[1, 2]));
        assert!(!spread(&[], &[1]));
    }
}
