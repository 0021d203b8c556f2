//! Batches concurrent commands into one round trip to a JavaScript engine.
//!
//! The first actor opens a batch, waits for an engine permit and makes the call. The other actors in the batch
//! await their replies. An actor that gets no reply, for example because the first actor stopped, makes its own
//! call.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{SemaphorePermit, oneshot};

use super::request::{Script, ScriptError};
use super::revision::Revisions;

const MAX_COMMANDS: usize = 32;
/// A larger request is not batched, so that a batch fits in the socket's buffer.
const MAX_INPUT_BYTES: usize = 4 << 10;

/// If an engine ends a batch after fewer commands than this, they are slow, and the rest make their own calls, which
/// spread over all engines.
const MIN_FAST_COMMANDS: usize = 4;

/// A reply's JSON, and the engine that made it.
type Output = Result<(String, usize), ScriptError>;
/// Requests with their reply channels. Drained when the batch is sent.
type Batch = Mutex<Vec<(String, oneshot::Sender<Output>)>>;

pub(super) enum Batched<'a> {
    Replied(Output),
    /// The command was not batched. The caller must make its own call, holding this engine permit.
    Alone(Option<SemaphorePermit<'a>>),
}

/// A module's open batches, keyed by the engine that caches the states of their aggregates. The actor that
/// opened a batch owns it. If that actor stops, the batch is dropped and the other actors stop waiting.
#[derive(Debug, Default)]
pub(super) struct Batches(Mutex<BTreeMap<Option<usize>, Weak<Batch>>>);

impl Batches {
    pub(super) async fn call<'a>(
        &self,
        script: &dyn Script,
        revisions: &'a Revisions,
        input: String,
        engine: Option<usize>,
    ) -> Batched<'a> {
        if input.len() > MAX_INPUT_BYTES {
            return Batched::Alone(revisions.turn().await);
        }
        let (sender, reply) = oneshot::channel();
        if let Some(batch) = self.join(input, engine, sender) {
            // Yield, so that other runnable actors can join the batch.
            tokio::task::yield_now().await;
            let turn = revisions.turn().await;
            let (inputs, senders): (Vec<_>, Vec<_>) = batch.lock().drain(..).unzip();
            if inputs.len() == 1 {
                return Batched::Alone(turn);
            }
            let (mut rest, mut senders) = (&inputs[..], senders.into_iter());
            while !rest.is_empty() {
                let outputs = script.call_batch(rest, engine);
                let count = outputs.len();
                for (output, sender) in outputs.into_iter().zip(&mut senders) {
                    // A send fails only if the waiting actor is gone. Its leadership term has then ended, so nobody
                    // needs the reply.
                    let _gone = sender.send(output);
                }
                rest = rest
                    .get(count..)
                    .filter(|_| count >= MIN_FAST_COMMANDS)
                    .unwrap_or_default();
            }
        }
        match reply.await {
            Ok(output) => Batched::Replied(output),
            Err(_) => Batched::Alone(revisions.turn().await),
        }
    }

    /// Adds a request to a batch. Returns the batch if this request opened it.
    fn join(
        &self,
        input: String,
        engine: Option<usize>,
        sender: oneshot::Sender<Output>,
    ) -> Option<Arc<Batch>> {
        let mut open = self.0.lock();
        if let Some(batch) = open.get(&engine).and_then(Weak::upgrade) {
            let mut requests = batch.lock();
            if (1..MAX_COMMANDS).contains(&requests.len()) {
                requests.push((input, sender));
                return None;
            }
        }
        let batch = Arc::new(Mutex::new(vec![(input, sender)]));
        open.insert(engine, Arc::downgrade(&batch));
        Some(batch)
    }
}
