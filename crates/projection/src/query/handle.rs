//! Maps each view to the store that serves its queries, and tells whether this node hosts that store.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use phalanx_actors::views::DEFAULT_STORE;
use serde::{Deserialize, Serialize};

use super::views::Views;
use crate::state::error::ViewError;

/// A node's stores and views at one moment.
#[derive(Debug, Default)]
pub struct StoreDirectory {
    /// The stores that are open, by name.
    pub stores: BTreeMap<String, Views>,
    /// The route of each view, by view name. Includes views hosted only on other members.
    pub routes: BTreeMap<&'static str, ViewRoute>,
    /// The stores that some view uses but this node does not host. Maps each store's name to its `nodes` setting, the
    /// ids of the nodes that host it.
    pub elsewhere: BTreeMap<String, Vec<u64>>,
    pub report: StoreReport,
}

/// Where a view is read.
#[derive(Debug)]
pub struct ViewRoute {
    /// The store that currently serves the view's queries.
    pub store: String,
    /// The store that the view is moving to, if any. It serves the queries once the view has caught up there.
    pub moving_to: Option<&'static str>,
    pub location: ViewLocation,
}

#[derive(Debug)]
pub enum ViewLocation {
    Here(Views),
    /// This node hosts the store, but the view is not available in it yet. Holds the reason.
    Pending(String),
    /// Only other members host the store.
    Elsewhere,
}

/// A node's description of its stores, sent to other members as JSON. Never rename a field.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoreReport {
    pub views: BTreeMap<String, ViewReport>,
    /// The PostgreSQL databases that the node uses, and from which it purges erased data.
    pub databases: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ViewReport {
    /// The store that the view's definition on the reporting node assigns it to.
    pub store: String,
    /// Whether the view has caught up in `store`. `None` if the node does not host that store.
    pub is_whole: Option<bool>,
}

impl StoreReport {
    /// The request target (in place of a URI) with which one member asks another for this report.
    pub const TARGET: &str = "<stores>";
}

/// The current [`StoreDirectory`]. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ViewsHandle(Arc<RwLock<Arc<StoreDirectory>>>);

impl ViewsHandle {
    /// A handle with all views in the default store.
    pub fn new(views: Option<Views>) -> Self {
        let handle = Self::default();
        handle.publish(StoreDirectory {
            stores: BTreeMap::from_iter(views.map(|it| (DEFAULT_STORE.to_owned(), it))),
            ..StoreDirectory::default()
        });
        handle
    }

    pub fn publish(&self, directory: StoreDirectory) {
        *self.0.write() = Arc::new(directory);
    }

    pub fn directory(&self) -> Arc<StoreDirectory> {
        Arc::clone(&self.0.read())
    }

    /// The store that answers for a view on this node.
    pub fn of(&self, view: &str) -> Result<Views, ViewError> {
        let directory = self.0.read();
        let Some(route) = directory.routes.get(view) else {
            let default = directory.stores.get(DEFAULT_STORE);
            return default.cloned().ok_or(ViewError::Unknown);
        };
        let cause = match &route.location {
            ViewLocation::Here(views) => return Ok(views.clone()),
            ViewLocation::Pending(reason) => reason,
            ViewLocation::Elsewhere => "this node does not host that store",
        };
        Err(ViewError::Away {
            reason: format!(
                "the view `{view}` is in the store `{}`: {cause}",
                route.store
            ),
        })
    }

    /// The name of the store that answers for a view.
    pub fn store_of(&self, view: &str) -> String {
        let directory = self.0.read();
        let route = directory.routes.get(view);
        route.map_or(DEFAULT_STORE, |it| &it.store).to_owned()
    }

    /// Whether only other members host a view.
    pub fn is_elsewhere(&self, view: &str) -> bool {
        let directory = self.0.read();
        let route = directory.routes.get(view);
        route.is_some_and(|it| matches!(it.location, ViewLocation::Elsewhere))
    }

    pub fn has_stores(&self) -> bool {
        !self.0.read().stores.is_empty()
    }
}
