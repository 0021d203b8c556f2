//! Turns the settings file of a node into that of a standby's node with another layout.

use phalanx_actors::layout::Layout;
use toml_edit::{Array, DocumentMut, InlineTable, Item, Table, Value};

/// Stands for a value that the two clusters must not share. It is no valid URL, so a node does not start with it.
const PLACEHOLDER: &str = "FILL-IN";

/// The backup that the standby follows.
pub(super) struct Source<'a> {
    pub(super) url: &'a str,
    pub(super) timeline: u64,
}

/// Keeps all other settings, and the comments.
pub(super) fn derive(mut file: DocumentMut, layout: &Layout, source: &Source<'_>) -> String {
    let mut standby = Table::new();
    standby["from"] = source.url.into();
    standby["timeline"] = source.timeline.cast_signed().into();
    // The default name may belong to a standby for disasters. This one is the same for all nodes of the new cluster.
    standby["name"] = format!("shards-{}", layout.shards()).into();
    let backup = file.get("backup").and_then(Item::as_table_like);
    for (key, value) in backup.iter().flat_map(|it| it.iter()) {
        // The other keys of `[backup]` say how to reach the store.
        if !["url", "interval_s"].contains(&key) {
            standby[key] = value.clone();
        }
    }
    file.remove("standby");
    file["standby"] = Item::Table(standby);

    let cluster = file.entry("cluster").or_insert_with(toml_edit::table);
    cluster["shards"] = i64::from(layout.shards()).into();
    if let Some(cluster) = cluster.as_table_like_mut() {
        cluster.remove("bootstrap");
        cluster.remove("boundaries");
    }
    if layout.has_boundaries() {
        let boundaries = layout.boundaries().iter();
        let boundaries = boundaries.map(|(name, types)| (name, Array::from_iter(types)));
        cluster["boundaries"] = InlineTable::from_iter(boundaries).into();
    }
    file.entry("backup").or_insert_with(toml_edit::table)["url"] = PLACEHOLDER.into();
    for (section, item) in file.iter_mut() {
        blank(section.get(), item);
    }
    format!(
        "# Settings for a node of the new cluster. Replace each {PLACEHOLDER} with a value of its own.\n{file}"
    )
}

/// Replaces the directories, addresses and databases at or below `path`.
fn blank(path: &str, item: &mut Item) {
    if let Some(table) = item.as_table_like_mut() {
        for (key, item) in table.iter_mut() {
            blank(&format!("{path}.{}", key.get()), item);
        }
    } else if path == "cluster.peers" {
        // An array of tables cannot be walked like an inline one.
        item.make_value();
        let peers = item.as_array_mut().into_iter().flat_map(Array::iter_mut);
        for peer in peers.filter_map(Value::as_inline_table_mut) {
            peer.insert("address", PLACEHOLDER.into());
        }
    } else if item.as_str().is_some_and(|value| is_exclusive(path, value)) {
        *item = PLACEHOLDER.into();
    }
}

fn is_exclusive(path: &str, value: &str) -> bool {
    match path {
        "node.data_dir" | "http.listen" | "cluster.listen" | "cluster.advertise" => {
            !value.is_empty()
        }
        _ if path == "projections.store" || path.starts_with("stores.") => value.contains("://"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_file_shares_no_address_database_or_backup_with_the_old() {
        let old = r#"
            [node]
            id = 1 # the first
            data_dir = "/old/data"
            [cluster]
            shards = 1
            bootstrap = false
            listen = "old-1:7080"
            [cluster.boundaries]
            old = ["a"]
            [[cluster.peers]]
            id = 2
            address = "old-2:7080"
            [projections]
            store = "postgres://db/old"
            [stores.reports]
            url = "postgres://db/old-reports"
            [backup]
            url = "s3://old"
            region = "eu-1"
            [standby]
            name = "old"
        "#;
        let boundaries = [("account".to_owned(), ["account".to_owned()].into())];
        let layout = Layout::with_boundaries(8, boundaries.into());
        let (url, timeline) = ("s3://source", 7);
        let text = derive(old.parse().unwrap(), &layout, &Source { url, timeline });
        assert!(
            !text.contains("old") && text.contains("# the first"),
            "{text}"
        );
        let new: DocumentMut = text.parse().unwrap();
        let (cluster, standby) = (&new["cluster"], &new["standby"]);
        assert_eq!(cluster["shards"].as_integer(), Some(8));
        assert_eq!(
            cluster["boundaries"]["account"][0].as_str(),
            Some("account")
        );
        assert_eq!(cluster["peers"][0]["id"].as_integer(), Some(2));
        assert!(cluster.get("bootstrap").is_none());
        assert_eq!(standby["from"].as_str(), Some(url));
        assert_eq!(standby["timeline"].as_integer(), Some(7));
        assert_eq!(standby["name"].as_str(), Some("shards-8"));
        assert_eq!(standby["region"].as_str(), Some("eu-1"));
        assert_eq!(new["backup"]["url"].as_str(), Some(PLACEHOLDER));
    }
}
