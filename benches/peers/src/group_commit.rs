//! In-memory accounts with group commit: one fsync for all pending records.
//!
//! One writer thread syncs the records, and then wakes the requests that wait for them. A failed write exits the
//! process, because the disk's state is then unknown.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};

use tokio::sync::oneshot;

use crate::account::{Account, Command, Outcome, Refusal};
use crate::http::Store;
use crate::map::Map;

/// The maximum number of records per fsync. It far exceeds the number of concurrent clients, so it is never reached.
const MAX_GROUP: usize = 4_096;

/// Durable storage for batches of records.
pub(crate) trait Disk: Send + 'static {
    /// Makes all records durable, in this order.
    fn commit(&mut self, records: &[Vec<u8>]) -> io::Result<()>;
}

/// A record on its way to the disk.
struct Waiting {
    record: Vec<u8>,
    durable: oneshot::Sender<()>,
}

/// A store that keeps accounts in an in-memory map, and queues their records for the writer thread.
#[derive(Debug)]
pub(crate) struct GroupCommit {
    map: Map,
    queue: Sender<Waiting>,
}

impl GroupCommit {
    /// Starts the writer thread.
    pub(crate) fn start(disk: impl Disk) -> io::Result<Self> {
        let (queue, waiting) = channel();
        std::thread::Builder::new()
            .name("writer".to_owned())
            .spawn(move || write_groups(disk, &waiting))?;
        Ok(Self {
            map: Map::default(),
            queue,
        })
    }
}

impl Store for GroupCommit {
    async fn execute(&self, id: String, command: Command) -> Result<Outcome, Refusal> {
        let (outcome, durable) = self.map.change(id, command, |record| {
            let (done, durable) = oneshot::channel();
            // If the queue is closed, the reply channel is dropped, which is handled below.
            self.queue
                .send(Waiting {
                    record,
                    durable: done,
                })
                .ok();
            durable
        })?;
        durable
            .await
            .map_err(|_| Refusal::Store("the writer thread has stopped".to_owned()))?;
        Ok(outcome)
    }

    async fn read(&self, id: &str) -> Result<Option<Account>, Refusal> {
        Ok(self.map.get(id))
    }
}

fn write_groups(mut disk: impl Disk, waiting: &Receiver<Waiting>) {
    let mut records = Vec::with_capacity(MAX_GROUP);
    let mut replies = Vec::with_capacity(MAX_GROUP);
    while let Ok(first) = waiting.recv() {
        for next in std::iter::once(first).chain(waiting.try_iter().take(MAX_GROUP - 1)) {
            records.push(next.record);
            replies.push(next.durable);
        }
        if let Err(error) = disk.commit(&records) {
            eprintln!("phalanx-peers: failed to write: {error}");
            std::process::exit(1);
        }
        records.clear();
        for reply in replies.drain(..) {
            // A client that went away does not need its reply.
            reply.send(()).ok();
        }
    }
}
