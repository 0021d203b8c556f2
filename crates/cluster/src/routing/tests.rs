//! The routers of several nodes in one process, over a scripted network.
//!
//! The nodes share one log, as a shard's replicas do. The test chooses the leader.

use std::collections::VecDeque;
use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::{BoxFuture, Proposed};
use phalanx_actors::request::{CommandRequest, Precondition};
use tokio::time::Instant;

mod answers;
mod ends;
mod leaders;
mod order;
mod outcomes;
mod phases;
mod readiness;
mod transactions;

use phalanx_net::leader_cache::LeaderInfo;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};

use self::support::{MemoryJournal, Options, World};
use super::*;
use crate::protocol::{self, RequestHeader};
use crate::test_peers::{Answering, impl_peers};

#[path = "../../../../actors/tests/integration/support/mod.rs"]
pub(crate) mod support;

/// What happens to a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It arrives, and so does its answer.
    Arrives,
    /// Not sent: its lane has no connection.
    Stays,
    /// Not sent: the connection is full.
    Full,
    /// It is lost on the way.
    Lost,
    /// It is carried out, and the answer is lost.
    AnswerLost,
    /// It never completes.
    Hangs,
}

/// The network as one node sees it.
#[derive(Debug)]
struct Net {
    me: NodeId,
    routers: Arc<OnceLock<Vec<Router>>>,
    /// Nodes that this one cannot reach.
    cut: Mutex<Vec<NodeId>>,
    fates: Mutex<VecDeque<Fate>>,
    /// The target of each call.
    calls: Mutex<Vec<NodeId>>,
}

impl_peers!(Net);

impl Answering for Net {
    fn members(&self) -> Vec<NodeId> {
        (1..=3).filter(|node| *node != self.me).collect()
    }

    fn is_away(&self, peer: NodeId) -> bool {
        self.cut.lock().contains(&peer)
    }

    fn answer(
        &self,
        to: NodeId,
        _lane: Lane,
        _kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.calls.lock().push(to);
        let fate = self.fates.lock().pop_front().unwrap_or(Fate::Arrives);
        let lost = move || CallError::Unknown {
            to,
            reason: "lost".to_owned(),
        };
        let answered = async move {
            let at = usize::try_from(to - 1).unwrap();
            let there = self.routers.get().unwrap()[at].clone();
            match fate {
                Fate::Arrives => {
                    let answer = there.receive(self.me, request).await;
                    answer.map_err(|error| CallError::Refused(error.to_string()))
                }
                Fate::Stays => Err(CallError::NotSent {
                    to,
                    reason: "no connection".to_owned(),
                }),
                Fate::Full => Err(CallError::Busy {
                    to,
                    reason: "no room".to_owned(),
                }),
                Fate::Lost => Err(lost()),
                Fate::AnswerLost => {
                    drop(there.receive(self.me, request).await);
                    Err(lost())
                }
                Fate::Hangs => std::future::pending().await,
            }
        };
        Box::pin(async move {
            let answered = tokio::time::timeout(timeout, answered).await;
            answered.unwrap_or_else(|_| Err(lost()))
        })
    }
}

struct Cell {
    journal: Arc<MemoryJournal>,
    worlds: Vec<World>,
    nets: Vec<Arc<Net>>,
    boards: Vec<Arc<LeaderCache>>,
    routers: Vec<Router>,
}

const LIMITS: RouterLimits = RouterLimits {
    forwarded_reads: 16,
    leader_wait: Duration::from_millis(200),
    isolated_wait: Duration::from_millis(40),
    answer_bytes: 2 * 1024 * 1024,
    lapse: Duration::from_millis(1_200),
};
const WITHIN: Duration = Duration::from_secs(5);

impl Cell {
    /// Three nodes, the first of which leads in term 1.
    async fn new() -> Self {
        let cell = Self::leaderless().await;
        cell.elect(1, 1).await;
        cell
    }

    async fn leaderless() -> Self {
        Self::with_limits(LIMITS).await
    }

    /// Three nodes without a leader.
    async fn with_limits(limits: RouterLimits) -> Self {
        let journal: Arc<MemoryJournal> = Arc::default();
        let all = Arc::new(OnceLock::new());
        let (mut worlds, mut nets, mut boards, mut routers) = (vec![], vec![], vec![], vec![]);
        for node in 1..=3 {
            let world = World::as_node(node, Arc::clone(&journal), Options::default()).await;
            let net = Arc::new(Net {
                me: node,
                routers: Arc::clone(&all),
                cut: Mutex::default(),
                fates: Mutex::default(),
                calls: Mutex::default(),
            });
            let board = Arc::new(LeaderCache::new(node, vec![vec![1, 2, 3]]));
            let peers: Arc<dyn Peers> = Arc::clone(&net) as _;
            let model = world.model.clone();
            routers.push(Router::new(model, peers, Arc::clone(&board), limits));
            worlds.push(world);
            nets.push(net);
            boards.push(board);
        }
        all.set(routers.clone()).unwrap();
        Self {
            journal,
            worlds,
            nets,
            boards,
            routers,
        }
    }

    fn at<T>(parts: &[T], node: NodeId) -> &T {
        &parts[usize::try_from(node - 1).unwrap()]
    }

    /// Elects a node, and updates every leader cache.
    async fn elect(&self, node: NodeId, term: u64) {
        for world in &self.worlds {
            world.step_down().await;
        }
        Self::at(&self.worlds, node).lead(term).await;
        self.announce(Some(node), term);
    }

    fn announce(&self, leader: Option<NodeId>, term: u64) {
        for board in &self.boards {
            board.report(0, LeaderInfo { term, leader });
        }
    }

    fn router(&self, node: NodeId) -> Router {
        Self::at(&self.routers, node).clone()
    }

    fn net(&self, node: NodeId) -> &Arc<Net> {
        Self::at(&self.nets, node)
    }

    fn expect(&self, node: NodeId, fates: &[Fate]) {
        self.net(node).fates.lock().extend(fates);
    }

    async fn send(&self, node: NodeId, request: CommandRequest) -> Answer {
        self.router(node).command(&tally(), &request, WITHIN).await
    }

    /// The sum of all stored events.
    async fn total(&self) -> i64 {
        let leader = self.boards[0].known(0).leader.unwrap();
        let (answer, by) = self.router(2).read(&tally(), WITHIN).await;
        assert_eq!(by, leader);
        match answer {
            Answer::State(view) => {
                let state: serde_json::Value = serde_json::from_str(view.state.get()).unwrap();
                state["total"].as_i64().unwrap()
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Requests whose failures are answers too, so that a test inspects every result in one way.
impl Router {
    async fn command(
        &self,
        stream: &StreamName,
        request: &CommandRequest,
        within: Duration,
    ) -> Answer {
        let result = self.submit(stream, request, within).await;
        result.unwrap_or_else(Answer::Failed)
    }

    async fn read(&self, stream: &StreamName, within: Duration) -> (Answer, NodeId) {
        let (result, node) = self.read_fresh(stream, within).await;
        (result.unwrap_or_else(Answer::Failed), node)
    }
}

fn tally() -> StreamName {
    support::stream("t-1")
}

fn accepted(answer: Answer) -> phalanx_actors::request::Accepted {
    match answer {
        Answer::Accepted(accepted) => accepted,
        other => panic!("{other:?}"),
    }
}

fn failure(answer: Answer) -> Failure {
    match answer {
        Answer::Failed(failure) => failure,
        other => panic!("{other:?}"),
    }
}
