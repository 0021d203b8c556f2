//! The routes of work across aggregates: pending effects, scheduled commands and batches.

pub(crate) mod batch;
pub(crate) mod calls;
mod paging;
pub(crate) mod pending;
pub(crate) mod sagas;
pub(crate) mod scheduled;
pub(crate) mod wait;

use super::app::App;
use crate::cluster::effects::client::EffectsClient;

pub(super) fn client(app: &App) -> EffectsClient<'_> {
    EffectsClient {
        router: &app.router,
        within: app.limits.answer_within(),
    }
}
