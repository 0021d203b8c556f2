//! Detects when a deployment changes a watched state without any new event.

use bytes::Bytes;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::refresh::SHORT_STREAM_EVENTS;
use phalanx_actors::request::StateView;
use phalanx_actors::runtime::audience::Audience;
use phalanx_base::util::Backoff;
use tokio::time::Instant;

use super::{RETRY_BACKOFF, id_of, state_message};
use crate::api::access::audience::state_at;
use crate::api::app::App;
use crate::api::positions::may_be_refolded;
use crate::response::problem::Problem;

/// Tracks the aggregate state that was last sent to a client, so that it can be resent if a deployment changes it.
pub(super) struct ClientState {
    /// The hash of the state. `None` if the client got the state on an earlier connection.
    pub(super) hash: Option<u64>,
    /// The newest module revision known to produce the client's state.
    revision: u64,
    check_at: Instant,
    backoff: Backoff,
}

pub(super) fn hash_of(view: &StateView) -> u64 {
    xxhash_rust::xxh3::xxh3_64(view.state.get().as_bytes())
}

/// The module revision that activated the current code of the aggregate's type; 0 for a type written in Rust.
fn code_revision(app: &App, stream: &StreamName) -> u64 {
    let types = app.router.current_types();
    types.activated_by(stream.aggregate_type()).unwrap_or(0)
}

impl ClientState {
    /// Starts tracking the client's state. A newly sent state is checked again later, because the leader may have
    /// computed it with an older module revision. A resuming client's state is checked only if there was a deployment
    /// after event `seen`.
    pub(super) async fn new(
        app: &App,
        stream: &StreamName,
        audience: &Audience,
        hash: Option<u64>,
        seen: u64,
    ) -> Self {
        let active = code_revision(app, stream);
        let is_current = hash.is_none()
            && active > 0
            && match state_at(app, stream, audience, seen).await {
                Ok(view) => !may_be_refolded(app, &view).await,
                Err(_) => false,
            };
        Self {
            hash,
            revision: if is_current { active } else { 0 },
            check_at: Instant::now(),
            backoff: RETRY_BACKOFF,
        }
    }

    /// The active module revision, and the newest one known to produce the client's state. A client that has finished
    /// its check must not get a message that another one read before that.
    pub(super) fn revisions(&self, app: &App, stream: &StreamName) -> (u64, u64) {
        (code_revision(app, stream), self.revision)
    }

    pub(super) fn is_due(&self, app: &App, stream: &StreamName) -> bool {
        code_revision(app, stream) > self.revision && self.check_at <= Instant::now()
    }

    /// Waits until the client's state may need to be checked again.
    pub(super) async fn wait(&self, app: &App, stream: &StreamName) {
        let installed = app.router.revisions().number();
        match code_revision(app, stream) > self.revision {
            true => tokio::time::sleep_until(self.check_at).await,
            false => app.router.revisions().passed(installed).await,
        }
    }

    /// Recomputes the state at sequence number `seen`. Returns a `state` message if it differs from the client's.
    pub(super) async fn check(
        &mut self,
        app: &App,
        stream: &StreamName,
        audience: &Audience,
        seen: u64,
    ) -> Result<Option<Bytes>, Problem> {
        self.check_at = Instant::now() + self.backoff.next();
        let (revision, shard) = (
            code_revision(app, stream),
            stream.shard_in(app.router.layout()),
        );
        let marked = app
            .router
            .marked_revision(shard, app.limits.answer_within())
            .await?;
        // Until a deployment's background check ends, a long stream may be replayed from a snapshot that older code
        // wrote.
        let is_verified = match app.modules.as_ref().filter(|_| seen > SHORT_STREAM_EVENTS) {
            Some(modules) => modules.is_checked().await?,
            None => true,
        };
        let view = state_at(app, stream, audience, seen).await?;
        let (hash, mut message) = (Some(hash_of(&view)), None);
        if hash != self.hash {
            let id = id_of(app, &view).await?;
            message = Some(app.buffers.answer(state_message(&id, &view))?);
            self.hash = hash;
        }
        // Stop rechecking once no snapshot can be stale and the shard's leader uses the new code. `marked` is the
        // oldest module revision that the leader may use, or 0 if the modules were imported rather than deployed.
        if is_verified && (marked >= revision || marked == 0) {
            self.revision = revision;
            self.backoff.reset();
        }
        Ok(message)
    }
}
