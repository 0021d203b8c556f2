//! A node's view stores, and the views assigned to each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use phalanx_actors::views::{ProjectionDefinition, ProjectionRegistry};
use phalanx_projection::{
    StartError, StoreDirectory, StoreReport, ViewLocation, ViewReport, ViewRoute,
};

use super::ReadSideDeps;
use super::placement::Placement;
use super::store::Store;

#[derive(Debug)]
pub(super) struct Stores {
    deps: Arc<ReadSideDeps>,
    /// All views, including those hosted by other members.
    pub(super) registry: ProjectionRegistry,
    placement: Placement,
    /// The stores that this node hosts. One that has lost its last view stays open, so that purges reach its old rows.
    pub(super) by_name: BTreeMap<String, Store>,
    /// Other members' stores for which this node has written a marker file.
    marked: BTreeSet<String>,
}

impl Stores {
    pub(super) fn new(deps: Arc<ReadSideDeps>) -> Self {
        Self {
            registry: ProjectionRegistry::default(),
            placement: Placement::load(&deps.config.settings.node.data_dir),
            by_name: BTreeMap::new(),
            marked: BTreeSet::new(),
            deps,
        }
    }

    pub(super) async fn withdraw(&mut self, next: &ProjectionRegistry) {
        let mut changes = Vec::new();
        for (name, store) in &mut self.by_name {
            changes.push(store.withdraw(views_in(name, next, &self.placement)));
        }
        join_all(changes).await;
    }

    /// Assigns views to their stores. A view that is moving to another store switches once it has caught up
    /// there. The returned `StoreDirectory` is valid even after an error.
    pub(super) async fn reconcile(
        &mut self,
        members: Option<&[StoreReport]>,
    ) -> (StoreDirectory, Result<(), StartError>) {
        let elsewhere = self.add_stores();
        self.mark_others().await;
        let mut changes = Vec::new();
        for (name, store) in &mut self.by_name {
            changes.push(store.serve(views_in(name, &self.registry, &self.placement)));
        }
        let served = join_all(changes).await.into_iter().collect();
        // Build the report after updating the stores, so that it never lists a view as caught up before
        // this node serves it.
        let report = self.report();
        self.placement
            .update(&self.registry, &self.deps.config, &report, members)
            .await;
        let stores = self.by_name.iter();
        let open = stores.filter_map(|(name, it)| Some((name.clone(), it.views()?.clone())));
        let directory = StoreDirectory {
            stores: open.collect(),
            routes: self
                .registry
                .iter()
                .map(|it| (it.name, self.route(it)))
                .collect(),
            elsewhere,
            report,
        };
        (directory, served)
    }

    /// Adds the stores that this node should host to `by_name`. That includes PostgreSQL stores without views, which
    /// may hold old rows. Returns the stores that are hosted elsewhere, each with the node ids of its `nodes` setting.
    fn add_stores(&mut self) -> BTreeMap<String, Vec<u64>> {
        let config = &self.deps.config;
        let of_views = self
            .registry
            .iter()
            .flat_map(|it| self.placement.stores(it));
        let wanted: BTreeSet<&str> = of_views.chain(config.databases()).collect();
        self.by_name
            .retain(|name, it| wanted.contains(name.as_str()) || !it.is_closed());
        let mut elsewhere = BTreeMap::new();
        for name in wanted {
            if !config.hosts(name) {
                let nodes = config.settings.stores.get(name).map(|it| it.nodes.clone());
                elsewhere.insert(name.to_owned(), nodes.unwrap_or_default());
                continue;
            }
            let new = || Store::new(name, Arc::clone(&self.deps));
            self.by_name.entry(name.to_owned()).or_insert_with(new);
        }
        elsewhere
    }

    /// Records in marker files which PostgreSQL stores other members host, so that purges still know of
    /// those databases if the members leave.
    async fn mark_others(&mut self) {
        let config = &self.deps.config;
        for store in config.settings.stores.keys() {
            let is_due = !config.hosts(store) && !self.marked.contains(store);
            let has_views = self.registry.iter().any(|it| it.store() == store.as_str());
            if is_due && has_views && config.mark(store).await {
                self.marked.insert(store.clone());
            }
        }
    }

    fn report(&self) -> StoreReport {
        let views = self.registry.iter().map(|view| {
            let report = ViewReport {
                store: view.store().to_owned(),
                is_whole: self
                    .by_name
                    .get(view.store())
                    .map(|it| it.has_caught_up(view.name)),
            };
            (view.name.to_owned(), report)
        });
        StoreReport {
            views: views.collect(),
            databases: self
                .by_name
                .values()
                .filter_map(|it| it.marker.clone())
                .collect(),
        }
    }

    fn route(&self, view: &ProjectionDefinition) -> ViewRoute {
        let home = self.placement.home(view);
        let store = self.by_name.get(home);
        ViewRoute {
            store: home.to_owned(),
            moving_to: self.placement.is_moving(view).then(|| view.store()),
            location: store.map_or(ViewLocation::Elsewhere, |it| it.location(view.name)),
        }
    }
}

fn views_in(store: &str, all: &ProjectionRegistry, placement: &Placement) -> ProjectionRegistry {
    all.filtered(|view| placement.stores(view).contains(&store))
}
