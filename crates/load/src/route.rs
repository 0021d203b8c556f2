//! Chooses the node for each request, computing an aggregate's shard as the nodes do.
//!
//! Leaders are fetched once before and once after a run, and a change is reported because it disturbs the
//! measurement. In between, `--route leader` follows the `Phalanx-Route` header of the replies.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use phalanx_actors::layout::Layout;
use phalanx_actors::names::shard_of;
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_net::status::ShardList;

use super::args::{Args, Route};
use super::choice::Random;
use super::connection;
use super::plan::Plan;
use super::response::leader_hint;
use super::run::{BenchError, in_runtime};
use super::target::Target;
use super::template::{NUMBER_DIGITS, put_decimal};

const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// The candidate nodes for each shard's requests.
#[derive(Debug)]
pub(crate) struct Directory {
    /// For each shard, the indexes of the URLs that may get its requests. Every shard has at least one.
    candidates: Vec<Vec<usize>>,
    /// Each shard's leader when the run began.
    leaders: Vec<u64>,
    /// The node id of each URL.
    nodes: Vec<u64>,
    /// For each shard, the URL index of its latest known leader. Empty unless the route is `leader`.
    followed: Vec<AtomicUsize>,
    /// If the measured aggregate type is in a boundary, the shard that holds all of its aggregates.
    boundary_shard: Option<u32>,
}

impl Directory {
    /// Fetches the node ids and shard leaders; `None` for `--route any`.
    pub(super) fn ask(plan: &Plan) -> Result<Option<Self>, BenchError> {
        let args = &plan.args;
        if args.route == Route::Any {
            return Ok(None);
        }
        let mut members: Vec<ClusterStatus> = plan
            .targets
            .iter()
            .map(|target| get::<ClusterStatus>(target, "/v1/cluster", args.timeout))
            .collect::<Result<_, BenchError>>()?;
        let nodes: Vec<u64> = members.iter().map(|it| it.view.node).collect();
        let mut directory = Self::new(args.route, &nodes, leaders(plan)?)?;
        let boundaries = members.pop().map(|it| it.boundaries).unwrap_or_default();
        let layout = Layout::with_boundaries(directory.shards(), boundaries);
        directory.boundary_shard = layout.shard_of_type(&args.aggregate_type);
        Ok(Some(directory))
    }

    fn new(route: Route, nodes: &[u64], leaders: Vec<u64>) -> Result<Self, BenchError> {
        let mut candidates: Vec<Vec<usize>> = Vec::with_capacity(leaders.len());
        for (shard, leader) in leaders.iter().enumerate() {
            let fits = |node: u64| (node == *leader) == (route == Route::Leader);
            let places: Vec<usize> = (0..nodes.len())
                .filter(|&place| nodes.get(place).copied().is_some_and(fits))
                .collect();
            if places.is_empty() {
                return Err(BenchError::Route(match route {
                    Route::Leader => {
                        format!("shard {shard} is led by node {leader}, whose URL is not given")
                    }
                    Route::Any | Route::Other => {
                        format!("shard {shard} is led by node {leader}, and no other URL is given")
                    }
                }));
            }
            candidates.push(places);
        }
        let followed = (candidates.iter())
            .filter(|_| route == Route::Leader)
            .map(|places| AtomicUsize::new(places[0]))
            .collect();
        Ok(Self {
            candidates,
            leaders,
            nodes: nodes.to_vec(),
            followed,
            boundary_shard: None,
        })
    }

    /// Updates a shard's route from a reply's leader hint, if that leader's URL was given.
    pub(super) fn learn(&self, head: &[u8]) {
        if !self.followed.is_empty()
            && let Some((shard, leader)) = leader_hint(head)
            && let Some(followed) = self.followed.get(shard)
            && let Some(place) = self.nodes.iter().position(|node| *node == leader)
        {
            followed.store(place, Ordering::Relaxed);
        }
    }

    /// Called when connecting to the URL at index `place` has failed: reroutes the shards that used it to the next
    /// URL. The replies from there will identify the new leaders.
    pub(super) fn avoid(&self, place: usize) {
        for followed in &self.followed {
            if followed.load(Ordering::Relaxed) == place {
                followed.store((place + 1) % self.nodes.len(), Ordering::Relaxed);
            }
        }
    }

    /// Counts the shards whose leader has changed since the run began.
    pub(super) fn moved(&self, plan: &Plan) -> Result<u64, BenchError> {
        let now = leaders(plan)?;
        let moved = self.leaders.iter().zip(&now).filter(|(a, b)| a != b);
        Ok(moved.count() as u64)
    }

    /// Picks a URL index for this shard.
    fn pick_target(&self, shard: u32, random: &mut Random) -> usize {
        let candidates = usize::try_from(shard)
            .ok()
            .and_then(|shard| self.candidates.get(shard));
        if let Some(followed) = self.followed.get(shard as usize) {
            let place = followed.load(Ordering::Relaxed);
            if candidates.is_some_and(|it| !it.contains(&place)) {
                return place;
            }
        }
        match candidates.map(Vec::as_slice) {
            None | Some([]) => 0,
            Some([only]) => *only,
            Some(several) => {
                let chosen = random.below(several.len() as u64);
                let chosen = usize::try_from(chosen).ok().and_then(|at| several.get(at));
                chosen.copied().unwrap_or(0)
            }
        }
    }

    fn shards(&self) -> u32 {
        u32::try_from(self.candidates.len()).unwrap_or(u32::MAX)
    }
}

/// Maps an aggregate's number to a URL index, for one client.
#[derive(Debug)]
pub(crate) struct TargetPicker {
    /// The aggregate's type and id, separated by a NUL byte. The id ends with the digits of the aggregate's
    /// number.
    name: Vec<u8>,
    /// The index of the URL that this client always uses under `--route any`.
    own: usize,
}

impl TargetPicker {
    pub(super) fn new(args: &Args, client: usize) -> Self {
        let name = format!(
            "{}\0{}{:0NUMBER_DIGITS$}",
            args.aggregate_type, args.prefix, 0
        );
        Self {
            name: name.into_bytes(),
            own: client % args.urls.len().max(1),
        }
    }

    pub(super) fn pick_target(
        &mut self,
        directory: Option<&Directory>,
        number: u64,
        random: &mut Random,
    ) -> usize {
        let Some(directory) = directory else {
            return self.own;
        };
        if let Some(shard) = directory.boundary_shard {
            return directory.pick_target(shard, random);
        }
        let digits = self.name.len() - NUMBER_DIGITS..;
        put_decimal(self.name.get_mut(digits), number);
        directory.pick_target(shard_of(&self.name, directory.shards()), random)
    }
}

/// Returns each shard's leader according to the first URL. Polls until every shard has one, up to `--timeout`.
fn leaders(plan: &Plan) -> Result<Vec<u64>, BenchError> {
    // The arguments require a URL.
    let (args, target) = (&plan.args, &plan.targets[0]);
    let deadline = Instant::now() + args.timeout;
    loop {
        let mut shards = get::<ShardList>(target, "/v1/shards", args.timeout)?.shards;
        shards.sort_by_key(|shard| shard.shard);
        let leaders: Option<Vec<u64>> = shards.iter().map(|shard| shard.leader).collect();
        match leaders {
            Some(leaders) if !leaders.is_empty() => return Ok(leaders),
            _ if Instant::now() >= deadline => {
                let why = format!("{} reports a shard without a leader", args.urls[0]);
                return Err(BenchError::Route(why));
            }
            _ => std::thread::sleep(REFRESH_INTERVAL),
        }
    }
}

fn get<T: serde::de::DeserializeOwned>(
    target: &Target,
    path: &str,
    time_limit: Duration,
) -> Result<T, BenchError> {
    let body = in_runtime(connection::get(target, path, time_limit))?.map_err(|error| {
        BenchError::Route(format!("{error} (`--route any` does not look up leaders)"))
    })?;
    serde_json::from_slice(&body).map_err(|error| {
        BenchError::Route(format!("{}{path} cannot be read: {error}", target.host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use phalanx_actors::names::StreamName;

    const NODES: [u64; 3] = [11, 12, 13];

    #[test]
    fn a_leader_gets_its_shards_requests_or_none_of_them() {
        let mut random = Random::new(1, 1);
        let leaders = vec![12, 13, 12, 11];
        let right = Directory::new(Route::Leader, &NODES, leaders.clone()).unwrap();
        let wrong = Directory::new(Route::Other, &NODES, leaders.clone()).unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for shard in 0..4_u32 {
            let leader = leaders[shard as usize];
            for _ in 0..50 {
                assert_eq!(NODES[right.pick_target(shard, &mut random)], leader);
                let other = NODES[wrong.pick_target(shard, &mut random)];
                assert_ne!(other, leader);
                seen.insert((leader, other));
            }
        }
        assert_eq!(seen.len(), 6, "every other node is used");
    }

    #[test]
    fn only_the_leader_route_follows_hints_and_avoids_a_failed_node() {
        let places =
            |it: &Directory| [0, 1].map(|shard| it.pick_target(shard, &mut Random::new(1, 1)));
        let hint = b"Phalanx-Route: node=n11t0, leader=n12t0, shard=1, shards=2\r\n";
        let directory = Directory::new(Route::Leader, &NODES, vec![11, 11]).unwrap();
        directory.learn(hint);
        for ignored in [
            "",
            ", leader=n14t0, shard=0, shards=2",
            ", leader=n13t0, shard=2, shards=4",
            ", leader=n",
        ] {
            directory.learn(format!("phalanx-route: node=n11t0{ignored}\r\n").as_bytes());
            assert_eq!(places(&directory), [0, 1]);
        }
        directory.avoid(1);
        assert_eq!(places(&directory), [0, 2]);

        let other = Directory::new(Route::Other, &[11, 12], vec![12, 12]).unwrap();
        other.learn(hint);
        other.avoid(0);
        assert_eq!(places(&other), [0, 0]);
    }

    #[test]
    fn a_node_that_is_needed_and_not_given_is_named() {
        let refused = |route, nodes: &[u64], leaders: &[u64]| {
            Directory::new(route, nodes, leaders.to_vec())
                .unwrap_err()
                .to_string()
        };
        let text = refused(Route::Leader, &[11, 12], &[11, 13]);
        assert!(text.contains("shard 1 is led by node 13"), "{text}");
        let text = refused(Route::Other, &[11], &[11]);
        assert!(text.contains("no other URL"), "{text}");
    }

    #[test]
    fn shards_are_those_of_the_nodes() {
        let args = ["bench", "http://a:1", "http://a:2", "--prefix", "x-"];
        let args = Args::try_parse_from(args).unwrap();
        let mut picker = TargetPicker::new(&args, 1);
        let mut random = Random::new(1, 1);
        assert_eq!(picker.pick_target(None, 7, &mut random), 1);
        let leaders: Vec<u64> = (0..16).collect();
        let directory = Directory::new(Route::Leader, &leaders, leaders.clone()).unwrap();
        for number in [0, 1, 42, 9_999, 49_999_999] {
            let id = format!("x-{number:08}");
            let shard = StreamName::new("account", &id).unwrap().shard(16);
            let place = picker.pick_target(Some(&directory), number, &mut random);
            assert_eq!(place, shard as usize, "{id}");
        }
    }

    #[test]
    fn a_partition_has_one_shard() {
        let args = Args::try_parse_from(["bench", "http://a:1", "--prefix", "x!"]).unwrap();
        let (mut picker, mut random) = (TargetPicker::new(&args, 0), Random::new(1, 1));
        let leaders: Vec<u64> = (0..16).collect();
        let directory = Directory::new(Route::Leader, &leaders, leaders.clone()).unwrap();
        let shard = StreamName::new("order", "x!other").unwrap().shard(16);
        for number in 0..20 {
            let place = picker.pick_target(Some(&directory), number, &mut random);
            assert_eq!(place, shard as usize);
        }
    }
}
