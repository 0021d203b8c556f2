//! The routes of work across aggregates: pending effects, scheduled commands and batches.

pub(crate) mod batch;
pub(crate) mod pending;
pub(crate) mod scheduled;

use std::time::Duration;

use phalanx_actors::request::Accepted;

use super::app::App;
use crate::cluster::effects::client::EffectsClient;

fn client(app: &App) -> EffectsClient<'_> {
    EffectsClient {
        router: &app.router,
        within: app.limits.answer_within(),
    }
}

/// Whether the effects of a stored command run their course within `wait`. A node that stops says no at once.
pub(crate) async fn settled(app: &App, accepted: &Accepted, wait: Duration) -> bool {
    let client = EffectsClient {
        within: wait,
        ..client(app)
    };
    let mut farewell = app.farewell.subscribe();
    tokio::select! {
        settled = client.settled(accepted) => settled,
        _ = farewell.wait_for(|over| *over) => false,
    }
}
