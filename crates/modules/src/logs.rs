//! Gathers a module's log from all members. It needs no quorum.

mod buffer;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::modules::logs::{MissingModuleLog, ModuleLogEntry, ModuleLogs};
use phalanx_cluster::routing::calls::{Bincode, Reply, Replying, ServiceCall};
use phalanx_cluster::routing::{LeaderService, Router};
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};

pub(crate) use self::buffer::LogBuffer;
use self::buffer::Tail;
use super::Modules;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The time of the last entry read from each node.
#[derive(Debug, Default)]
pub struct LogCursor(BTreeMap<NodeId, i64>);

impl LogCursor {
    pub fn parse(text: &str) -> Option<Self> {
        let pairs = text.split(',').map(|pair| {
            let (node, time_us) = pair.split_once(':')?;
            node.parse().ok().zip(time_us.parse().ok())
        });
        pairs.collect::<Option<_>>().map(Self)
    }

    fn of(&self, node: NodeId) -> i64 {
        self.0.get(&node).copied().unwrap_or(0)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Read {
    module: String,
    after_us: i64,
    limit: usize,
    reply: Reply<Tail>,
}

impl ServiceCall for Read {
    const SERVICE: &str = "module-logs";
    type Codec = Bincode;
}

impl LeaderService for LogBuffer {
    fn call(&self, term: Leadership, request: Bytes) -> Replying<'_> {
        self.call_member(term.shard(), request)
    }

    fn call_member(&self, _: ShardId, request: Bytes) -> Replying<'_> {
        let answer = |it: Read| it.reply.with(self.tail(&it.module, it.after_us, it.limit));
        Box::pin(ready(Read::decode(&request).and_then(answer)))
    }
}

pub(crate) fn serve(router: &Router, buffer: &Arc<LogBuffer>) {
    router.serve_leader_calls(Read::SERVICE, Arc::<LogBuffer>::downgrade(buffer));
}

impl Modules {
    /// The newest `limit` entries after a cursor; `None` if there is no such module.
    pub async fn logs(
        &self,
        module: &str,
        after: &LogCursor,
        limit: usize,
    ) -> Result<Option<ModuleLogs>, Failure> {
        let is_installed = self.installed.borrow().module(module).is_some();
        if !is_installed && self.newest(ANSWER_TIMEOUT).await?.module(module).is_none() {
            return Ok(None);
        }
        let mut members = self.peers.peers();
        members.push(self.router.node_id());
        let calls = members.iter().map(|&node| {
            let read = |reply| Read {
                module: module.to_owned(),
                after_us: after.of(node),
                limit,
                reply,
            };
            self.router.ask_member(node, 0, read, ANSWER_TIMEOUT)
        });
        let answers = join_all(calls).await;
        let (mut logs, mut next) = (ModuleLogs::default(), Vec::new());
        for (node, answer) in members.into_iter().zip(answers) {
            let tail = answer.unwrap_or_else(|failure| {
                let reason = failure.detail;
                logs.missing.push(MissingModuleLog { node, reason });
                Tail::default()
            });
            next.push(format!("{node}:{}", after.of(node).max(tail.newest_us)));
            logs.truncated |= tail.is_truncated;
            let entries = tail.lines.into_iter().map(|line| ModuleLogEntry {
                time: Timestamp::from_microsecond(line.time_us).unwrap_or_default(),
                node,
                version: line.version,
                level: line.level,
                location: line.location,
                text: line.text,
            });
            logs.entries.extend(entries);
        }
        logs.entries.sort_by_key(|entry| entry.time);
        let excess = logs.entries.len().saturating_sub(limit);
        logs.entries.drain(..excess);
        logs.truncated |= excess > 0;
        logs.next_after = next.join(",");
        Ok(Some(logs))
    }

    /// Logs the text of a request's failure with its trace id, if a module defines one of the types, views, transactions
    /// or inboxes in `names`. The name `*` matches any module. Returns the module whose log has the text.
    pub fn log_failure(&self, names: &[&str], text: &str, trace_id: &str) -> Option<String> {
        let installed = Arc::clone(&self.installed.borrow());
        let owner = names.iter().find_map(|&name| {
            let mut modules = installed.active.iter();
            modules.find(|(_, module)| name == "*" || module.manifest().defines(name))
        });
        let (owner, module) = owner?;
        Some((self.loader.logs).trace(owner, module.version(), text, trace_id))
    }

    /// Clears this node's module logs for the purge at `position` of `shard`. Repeating the call has no effect.
    pub fn purge_logs(&self, shard: ShardId, position: u64) {
        self.loader.logs.purge(shard, position);
    }
}
