//! The live queries of one view do not hold up those of another.

use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::views::{Accounts, MaintenanceJobs};

use crate::tests::kit::{World, on_both_stores, writes};
use crate::{LinkGrants, LiveQuery, ProjectionOptions, Projections};

on_both_stores!(a_live_list_runs_beside_those_of_another_view_that_never_end);

const TIMEOUT: Duration = Duration::from_secs(60);

fn list(view: &str, name: &'static str, value: &'static str) -> LiveQuery {
    LiveQuery {
        view: view.to_owned(),
        key: None,
        pairs: vec![(name.into(), value.into())],
        rows: None,
        links: LinkGrants::All,
    }
}

async fn a_live_list_runs_beside_those_of_another_view_that_never_end(world: World) {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    registry.register::<MaintenanceJobs>().unwrap();
    let options = ProjectionOptions {
        read_connections: 4,
        ..world.options()
    };
    let projections = Projections::start(&registry, options, world.deps());
    let projections = projections.await.unwrap();
    writes(&projections).await;
    let views = projections.views();
    for view in ["accounts", "maintenance_jobs"] {
        views.list(view, &[], &world.now()).await.unwrap();
    }
    let slow = [("limit", "9"), ("owner", "ada")].map(|(it, value)| list("accounts", it, value));
    // A query that is polled only once keeps its permits, unless the store is so quick that it ends in that poll.
    let start = |query| {
        let mut run = Box::pin(views.run_live(query, TIMEOUT));
        (&mut run).now_or_never().is_none().then_some(run)
    };
    let runs = Vec::from_iter(slow.iter().cycle().take(10_000).filter_map(start).take(10));
    assert_eq!(runs.len(), 10);
    let quick = list("maintenance_jobs", "limit", "1");
    let result = tokio::time::timeout(TIMEOUT, Box::pin(views.run_live(&quick, TIMEOUT))).await;
    assert!(matches!(result, Ok(Ok(Some(_)))), "{result:?}");
    drop(runs);
    projections.stop().await;
}
