//! The rules of `[stores.NAME]`.

use std::collections::BTreeMap;

use phalanx_actors::views::{DEFAULT_STORE, STORE_NAME_RULE, is_store_name};

use super::Violation;
use crate::settings::Settings;
use crate::settings::values::roles::Role;
use crate::settings::values::store_address::StoreAddress;

/// Validates each section in isolation.
pub(super) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    for (name, store) in &settings.stores {
        let [url, nodes] = ["url", "nodes"].map(|key| format!("stores.{name}.{key}"));
        if name == DEFAULT_STORE {
            let rule = format!(
                "the store `{name}` cannot be configured here; it is set by `projections.store` and `node.roles`"
            );
            found.push(Violation::new(&[&url, &nodes], rule));
        } else if !is_store_name(name) {
            let rule = format!("the name of the store {name:?} must be {STORE_NAME_RULE}");
            found.push(Violation::new(&[&url, &nodes], rule));
        }
        if let Err(reason) = StoreAddress::parse(&store.url.0) {
            let rule = format!("`{url}` cannot be used: {reason}");
            found.push(Violation::new(&[&url], rule));
        }
        if store.nodes.contains(&0) {
            let rule = format!("`{nodes}` must not contain 0; node ids start at 1");
            found.push(Violation::new(&[&nodes], rule));
        }
    }
}

/// Finds stores that share a database or conflict with `node.roles`.
pub(super) fn check_conflicts(settings: &Settings, found: &mut Vec<Violation>) {
    let mut databases = BTreeMap::new();
    for (key, url) in settings.store_urls() {
        let Ok(address @ StoreAddress::Postgres(server)) = &StoreAddress::parse(url) else {
            continue;
        };
        let host = (server.get_socket().cloned(), server.get_host().to_owned());
        let database = (
            host,
            server.get_port(),
            address.database().map(str::to_owned),
        );
        if let Some(other) = databases.insert(database, key.clone()) {
            let rule = format!(
                "`{key}` and `{other}` refer to the same database; each store needs its own"
            );
            found.push(Violation::new(&[&key, &other], rule));
        }
    }
    for (name, store) in &settings.stores {
        if store.nodes.contains(&settings.node.id) && !settings.node.has(Role::Query) {
            let key = format!("stores.{name}.nodes");
            let rule = format!("`{key}` lists this node, but `node.roles` lacks `query`");
            found.push(Violation::new(&[&key, "node.roles"], rule));
        }
    }
}
