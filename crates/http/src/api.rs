//! The endpoints with their handlers, and the state that they share.

pub(super) mod access;
pub(super) mod admin;
pub(super) mod aggregates;
pub(super) mod app;
pub(super) mod body;
pub(super) mod effects;
pub(super) mod export;
pub(super) mod extract;
pub(super) mod inbox;
mod positions;
pub(super) mod problem_reply;
pub(super) mod query_proxy;
pub(super) mod roles;
pub(super) mod segments;
pub(super) mod sql;
mod sse;
pub(super) mod streams;
pub(super) mod subscriptions;
pub(super) mod timeline;
pub(super) mod views;

pub(super) type Endpoint = super::routes::Endpoint<std::sync::Arc<app::App>>;

/// The endpoints of every feature.
pub(super) fn endpoints() -> impl Iterator<Item = Endpoint> {
    let features = [
        access::endpoints(),
        access::audit::endpoints(),
        access::tickets::endpoints(),
        admin::activity::endpoints(),
        admin::backup::endpoints(),
        admin::cluster::endpoints(),
        admin::survey::endpoints(),
        admin::doctor::endpoints(),
        admin::health::endpoints(),
        admin::modules::endpoints(),
        admin::module_contract::endpoints(),
        admin::module_logs::endpoints(),
        admin::projections::endpoints(),
        admin::standby::endpoints(),
        aggregates::command::endpoints(),
        aggregates::compare::endpoints(),
        aggregates::erasure::endpoints(),
        aggregates::history::endpoints(),
        aggregates::holder::endpoints(),
        aggregates::list::endpoints(),
        aggregates::state::endpoints(),
        aggregates::transaction::endpoints(),
        aggregates::types::endpoints(),
        effects::batch::endpoints(),
        effects::pending::endpoints(),
        effects::calls::endpoints(),
        effects::sagas::endpoints(),
        effects::scheduled::endpoints(),
        export::endpoints(),
        inbox::endpoints(),
        inbox::sources::endpoints(),
        streams::events::endpoints(),
        streams::search::endpoints(),
        streams::watch::endpoints(),
        subscriptions::endpoints(),
        subscriptions::publications::endpoints(),
        views::endpoints(),
        views::changes::endpoints(),
        views::live::endpoints(),
    ];
    features.into_iter().flatten()
}
