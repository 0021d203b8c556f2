//! Follows retried effects for a moment, so that the answer to a retry can say that it failed.

use std::time::Duration;

use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::request::Failure;
use phalanx_cluster::effects::client::{Cursor, Listing};
use phalanx_cluster::effects::shown_reason;
use tokio::time::{sleep, timeout};

use super::client;
use crate::api::app::App;

const MAX_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const PAGE_EFFECTS: usize = 256;
/// How many effects a retry of all follows.
const MAX_FOLLOWED: usize = 20;

/// The first parked effects.
pub(super) async fn sample(app: &App) -> Result<Vec<EffectId>, Failure> {
    let client = client(app);
    let listed = client.list(&Listing::Parked, Cursor::default(), MAX_FOLLOWED);
    Ok(listed.await?.effects.into_iter().map(|it| it.id).collect())
}

/// Waits until one of the effects is parked again, and returns why. Returns `None` once all have finished, or if their
/// outcome is not known in time.
pub(super) async fn failure(app: &App, ids: &[EffectId]) -> Option<String> {
    let follow = async {
        for id in ids {
            while let Some(effect) = find(app, id).await.ok()? {
                if effect.parked.is_some() {
                    return shown_reason(&app.router, &effect, true);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        None
    };
    let within = MAX_WAIT.min(app.limits.answer_within() / 4);
    timeout(within, Box::pin(follow)).await.ok()?
}

async fn find(app: &App, id: &EffectId) -> Result<Option<PendingEffect>, Failure> {
    let listing = Listing::Of(id.source.clone());
    let mut next = Some(Cursor::default());
    while let Some(cursor) = next {
        let listed = client(app).list(&listing, cursor, PAGE_EFFECTS).await?;
        if let Some(effect) = listed.effects.into_iter().find(|it| it.id == *id) {
            return Ok(Some(effect));
        }
        next = listed.next;
    }
    Ok(None)
}
