//! Keeps a few passivated actors running for the next activations. Starting and stopping an
//! actor costs two tasks, four channels and a process-wide lock; reassigning one costs a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use ractor::ActorCell;

use crate::runtime::sequencer::Sequencer;

/// Running actors that hold no aggregate, kept for reuse within one shard and term.
#[derive(Debug)]
pub(crate) struct SpareActors {
    actors: Mutex<Vec<ActorCell>>,
    /// How many more spare actors the node may keep.
    room: Arc<AtomicUsize>,
}

impl SpareActors {
    pub(crate) fn new(room: Arc<AtomicUsize>) -> Self {
        Self {
            actors: Mutex::default(),
            room,
        }
    }

    /// Keeps a passivated actor as a spare. Stops it instead if the node has enough spares or the term has ended.
    pub(crate) fn offer(&self, actor: ActorCell, sequencer: &Sequencer) {
        let mut actors = self.actors.lock();
        let take_room = || {
            let less = |room: usize| room.checked_sub(1);
            (self.room).try_update(Ordering::Relaxed, Ordering::Relaxed, less)
        };
        // Check while holding the lock. When leadership ends, the sequencer is closed before `stop_all` runs. So
        // either we see it closed, or `stop_all` sees this actor.
        if !sequencer.is_closed() && take_room().is_ok() {
            actors.push(actor);
        } else {
            actor.stop(None);
        }
    }

    pub(crate) fn take(&self) -> Option<ActorCell> {
        let actor = self.actors.lock().pop()?;
        self.room.fetch_add(1, Ordering::Relaxed);
        Some(actor)
    }

    pub(crate) fn stop_all(&self) {
        let actors = std::mem::take(&mut *self.actors.lock());
        for actor in actors {
            actor.stop(None);
            self.room.fetch_add(1, Ordering::Relaxed);
        }
    }
}
