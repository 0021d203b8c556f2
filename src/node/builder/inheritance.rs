//! Finds the shard count and the [facts](ClusterFacts) of a starting node's cluster.
//!
//! A directory has its own. A new one takes those of its peers, or else of the backup that it follows as a standby,
//! and otherwise begins a new cluster. Nothing is written here, so the search can be cancelled.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::Aggregate as _;
use phalanx_actors::format::catalog::Catalog;
use phalanx_auth::audit::Audit;
use phalanx_backup::Store;
use phalanx_backup::switch::{self, StandbyError};
use phalanx_base::cluster_facts::{ClusterFacts, Inheritance, LACKS_POLICY};
use phalanx_base::settings::Settings;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_journal::{Journal, OpenError};
use phalanx_modules::offline::Stored;
use phalanx_net::rpc::inquiry;

use super::{SAMPLE_TYPES, journal_options};
use crate::node::{NodeError, members, shapes};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What the node inherits. `has_samples` is meaningful only if the caller `needs_samples`.
pub(super) async fn find(
    settings: &Settings,
    needs_samples: bool,
) -> Result<Inheritance, NodeError> {
    let data_dir = &settings.node.data_dir;
    if phalanx_journal::is_data_dir(data_dir) {
        return of_directory(settings, needs_samples);
    }
    // A node that needs neither learns of a policy in its first handshake.
    if (needs_samples || settings.cluster.shards == 0)
        && let Some(inherited) = of_peers(settings).await?
    {
        return Ok(inherited);
    }
    let source = Store::configured(&settings.standby.store()).map_err(StandbyError::Store)?;
    match source.filter(|_| settings.cluster.bootstrap) {
        Some(store) => Ok(Box::pin(switch::inheritance(&store, &settings.standby)).await?),
        None => Ok(Inheritance::NEW_CLUSTER),
    }
}

fn of_directory(settings: &Settings, needs_samples: bool) -> Result<Inheritance, NodeError> {
    let data_dir = &settings.node.data_dir;
    // Opening the journal reports an unreadable format file.
    let Some(identity) = phalanx_journal::identify(data_dir) else {
        return Ok(Inheritance::NEW_CLUSTER);
    };
    let recorded = ClusterFacts::read(data_dir).map_err(NodeError::Facts)?;
    let facts = recorded.unwrap_or_else(|| ClusterFacts {
        has_samples: needs_samples && ran_samples(data_dir),
        has_policy: settings.auth.is_on() || has_audit_trail(data_dir),
    });
    let shards = identity.shards;
    Ok(Inheritance { shards, facts })
}

/// Whether a directory without recorded facts shows that it has had a policy: only then is the audit trail written.
fn has_audit_trail(data_dir: &Path) -> bool {
    Journal::open_read_only(data_dir).is_ok_and(|(journal, identity)| {
        let first = |shard| journal.list_streams(shard, Audit::TYPE, "", None, 1);
        (0..identity.shards).any(|shard| first(shard).is_ok_and(|it| !it.is_empty()))
    })
}

/// Judges a directory without recorded facts, which an earlier release, an import or an old backup has filled. It
/// has the samples if it holds their shapes or their aggregates, unless a module has taken one of their names.
///
/// Only the stock binary asks, and it has no other compiled-in types. So any recorded shape is a sample's.
fn ran_samples(data_dir: &Path) -> bool {
    let are_free = |modules: Option<Stored>| {
        let mut taken = modules.iter().flat_map(Stored::aggregate_types);
        !taken.any(|name| SAMPLE_TYPES.contains(&name.as_str()))
    };
    let has_shapes = |catalog: Result<Catalog, _>| catalog.is_ok_and(|it| it != Catalog::default());
    if has_shapes(shapes::cached_in(data_dir)) {
        return are_free(Stored::copied_in(data_dir));
    }
    let Ok((journal, identity)) = Journal::open_read_only(data_dir) else {
        return false;
    };
    let shards = identity.shards;
    let has_aggregates = |name: &&str| {
        let mut listed = (0..shards).map(|shard| journal.list_streams(shard, name, "", None, 1));
        listed.any(|streams| streams.is_ok_and(|it| !it.is_empty()))
    };
    let has_traces = has_shapes(shapes::in_directory(data_dir, &journal, shards))
        || SAMPLE_TYPES.iter().any(has_aggregates);
    has_traces && are_free(Stored::in_directory(data_dir, &journal, shards))
}

/// Asks the configured peers. A joining node waits for an answer. An initial member asks once, since its peers may
/// all be doing the same.
async fn of_peers(settings: &Settings) -> Result<Option<Inheritance>, NodeError> {
    let (cluster, security) = (&settings.cluster, members::security(settings)?);
    let within = Duration::from_millis(settings.transport.connect_timeout_ms);
    let mut peers = Vec::from_iter(&cluster.peers);
    peers.retain(|peer| peer.id != settings.node.id);
    let throttle = LogThrottle::default();
    loop {
        let asked = (peers.iter()).map(|peer| inquiry::ask(peer, &cluster.name, &security, within));
        let answers = join_all(asked).await;
        if let Some(told) = answers.iter().flatten().flatten().next() {
            return Ok(Some(*told));
        }
        if answers.iter().any(Result::is_ok) {
            return Ok(Some(Inheritance::FORMER_DEFAULTS));
        }
        if cluster.bootstrap || peers.is_empty() {
            return Ok(None);
        }
        for (peer, answer) in peers.iter().zip(answers) {
            if let Err(error) = answer
                && throttle.should_log(&peer.address)
            {
                tracing::warn!(
                    "waiting for a member to tell this new node the cluster's shard count and samples: node {} at {} \
                     {error}",
                    peer.id,
                    peer.address
                );
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The settings that the node's directory would not accept, as keys and messages. The node may be running.
pub(crate) fn conflicts(settings: &Settings) -> Vec<(&'static str, String)> {
    let (data_dir, mut found) = (&settings.node.data_dir, Vec::new());
    if let Some(stored) = phalanx_journal::identify(data_dir) {
        let mut identity = journal_options(settings).identity;
        if identity.shards == 0 {
            identity.shards = stored.shards;
        }
        match phalanx_journal::check_identity(data_dir, &identity, &settings.cluster.boundaries) {
            Ok(()) => {}
            Err(
                ref error @ OpenError::Mismatch {
                    key, ref stored, ..
                },
            ) => found.push((key, format!("{error}. This one needs {key} = {stored}"))),
            Err(error) => found.push(("node.data_dir", error.to_string())),
        }
    }
    let recorded = ClusterFacts::read(data_dir).ok().flatten();
    let had_policy = || recorded.map_or_else(|| has_audit_trail(data_dir), |it| it.has_policy);
    if !settings.auth.is_on() && !settings.auth.open && had_policy() {
        found.push(("auth.policy_file", LACKS_POLICY.to_owned()));
    }
    found
}
