//! The routes of work across aggregates: pending effects, scheduled commands and batches.

pub(crate) mod batch;
pub(crate) mod calls;
mod paging;
pub(crate) mod pending;
mod rejected;
mod retried;
pub(crate) mod sagas;
pub(crate) mod scheduled;
pub(crate) mod wait;

use phalanx_cluster::effects::client::EffectsClient;

use super::app::App;

pub(super) fn client(app: &App) -> EffectsClient<'_> {
    EffectsClient {
        router: &app.router,
        within: app.limits.answer_within(),
    }
}
