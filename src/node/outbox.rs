//! Builds a node's outbox.

use std::sync::Arc;

use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_base::settings::{PublicUrl, Settings};
use phalanx_base::timeline::Timeline;
use phalanx_journal::Journal;
use phalanx_outbox::{Context, Erasures, Outbox, Sinks, SourceReaders};

use super::core::Core;

/// Starts the outbox, and adds its background tasks to `core`.
pub(super) fn start(
    settings: &Settings,
    core: &mut Core,
    journal: &Journal,
    publications: PublicationRegistry,
    sinks: Sinks,
    sources: SourceReaders,
    timeline: Timeline,
) -> Arc<Outbox> {
    let public_url = PublicUrl::parse(&settings.http.public_url).unwrap_or_default();
    let context = Context {
        router: core.router.clone(),
        model: core.model.clone(),
        journal: Arc::new(journal.clone()),
        feed: Arc::new(journal.clone()),
        erasures: Erasures(journal.clone()),
        own_publications: publications,
        sinks,
        base_url: public_url.as_str().to_owned(),
    };
    let (outbox, tasks) = Outbox::start(context, sources, timeline);
    core.background.extend(tasks);
    outbox
}
