//! Defines a variant: a contestant with changed settings or load, written as
//! `phalanx-3+cluster.shards=1+aggregates=1000`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::ValueEnum as _;
use thiserror::Error;

use super::Args;
use super::contestant::{Contestant, Group};
use super::sagas::Sagas;
use super::typescript::Work;

/// The values of `phalanx bench --route`.
pub(super) const ROUTES: [&str; 3] = ["any", "leader", "other"];

/// A contestant, and how it differs from the stock one.
#[derive(Debug, Clone)]
pub(super) struct Variant {
    /// The variant as written on the command line.
    pub(super) name: String,
    pub(super) contestant: Contestant,
    /// The server binary, if it differs from `--phalanx`. The load generator is always the `--phalanx` binary.
    pub(super) binary: Option<PathBuf>,
    /// Overrides `--aggregates`.
    pub(super) aggregates: Option<u64>,
    /// The number of nodes to start. It is the contestant's usual number, unless `--growth` varies it.
    pub(super) nodes: usize,
    /// How many nodes host views, if not all.
    pub(super) query_nodes: Option<usize>,
    /// Overrides `--route`.
    pub(super) route: Option<&'static str>,
    /// Transfers replace the deposits.
    pub(super) transfers: bool,
    /// Every transfer is to or from the same account.
    pub(super) hot: bool,
    /// The number of deposits or transfers in each request, if they are sent in batches.
    pub(super) depth: Option<u16>,
    pub(super) features: Features,
    variables: Vec<Variable>,
}

/// Optional Phalanx features to benchmark. By default, the workload is plain deposits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Features {
    /// Each command has an idempotency key.
    pub(super) keys: bool,
    /// Each request has an API token.
    pub(super) token: bool,
    /// The nodes write a backup to a directory.
    pub(super) backup: bool,
    /// A second generator reads a view while the load runs.
    pub(super) reader: bool,
    /// The views are in PostgreSQL.
    pub(super) postgres: bool,
    /// Transfers by saga replace the deposits.
    pub(super) sagas: Option<Sagas>,
    /// A JavaScript module implements the account and its views.
    pub(super) module: Option<ModuleState>,
    /// A TypeScript module with zod replaces the samples, and does this for each request.
    pub(super) typescript: Option<Work>,
}

/// The state size of the module's accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModuleState {
    Small,
    /// About 12 kB of JSON.
    Large,
}

impl Features {
    /// Enables the feature named `text`; `false` if unknown.
    fn enable(&mut self, text: &str) -> bool {
        match text {
            "keys" => self.keys = true,
            "token" => self.token = true,
            "backup" => self.backup = true,
            "reader" => self.reader = true,
            "production" => {
                (self.keys, self.token, self.backup, self.reader) = (true, true, true, true);
            }
            "views=postgres" => self.postgres = true,
            "sagas" => self.sagas = Some(Sagas::Unawaited),
            "sagas=awaited" => self.sagas = Some(Sagas::Awaited),
            "module" => self.module = Some(ModuleState::Small),
            "module=large" => self.module = Some(ModuleState::Large),
            "typescript" => self.typescript = Some(Work::Deposit),
            "typescript=nested" => self.typescript = Some(Work::Nested),
            "typescript=saga" => self.typescript = Some(Work::Saga),
            "typescript=transaction" => self.typescript = Some(Work::Transaction),
            _ => return false,
        }
        true
    }
}

#[derive(Debug, Clone)]
struct Variable {
    name: String,
    value: String,
    /// The ids of the nodes that get this variable. Empty means all nodes.
    nodes: Vec<usize>,
}

/// Why a variant cannot be read.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum VariantError {
    #[error("`{0}` is not a contestant that serves HTTP; see --only for the names")]
    Contestant(String),
    #[error(
        "`{0}` is not a valid change; expected one of section.key=VALUE, VARIABLE=VALUE, binary=PATH, \
         aggregates=COUNT, query-nodes=COUNT, views=postgres, keys, token, backup, reader, production, sagas, \
         sagas=awaited, route=any|leader|other, module, module=large, typescript, \
         typescript=nested|saga|transaction, transfers, hot or depth=COUNT"
    )]
    Change(String),
    #[error("`{0}` names a node that the benchmarked system does not have")]
    Node(String),
    #[error("`{0}` has no effect on the benchmarked system")]
    NoEffect(String),
    #[error("`{0}` cannot be combined with the other changes of this variant")]
    Conflict(&'static str),
}

impl Variant {
    /// The unmodified contestant.
    pub(super) fn stock(contestant: Contestant) -> Self {
        if contestant == Contestant::Phalanx3OneShard {
            let mut variant = Self::stock(Contestant::Phalanx3);
            contestant.name().clone_into(&mut variant.name);
            variant.set("cluster.shards", "1", Vec::new());
            return variant;
        }
        Self {
            name: contestant.name().to_owned(),
            contestant,
            binary: None,
            aggregates: None,
            nodes: match contestant.group() {
                Group::One => 1,
                Group::Three => 3,
            },
            query_nodes: None,
            route: None,
            transfers: false,
            hot: false,
            depth: None,
            features: Features::default(),
            variables: Vec::new(),
        }
    }

    /// Sets an environment variable on `nodes`, or on all nodes if that is empty. A `key` with a dot names a Phalanx
    /// setting, and is converted to that setting's variable.
    pub(super) fn set(&mut self, key: &str, value: &str, nodes: Vec<usize>) {
        let name = if key.contains('.') {
            format!("PHALANX__{}", key.replace('.', "__").to_uppercase())
        } else {
            key.to_owned()
        };
        let value = value.to_owned();
        self.variables.push(Variable { name, value, nodes });
    }

    /// Like `set`, but a value that the variant already has takes precedence.
    pub(super) fn set_default(&mut self, key: &str, value: &str, nodes: Vec<usize>) {
        self.set(key, value, nodes);
        self.variables.rotate_right(1);
    }

    /// Describes a missing prerequisite, if any.
    pub(super) fn missing(&self, args: &Args) -> Option<String> {
        if self.features.typescript.is_some() && !args.sdk.join("node_modules/zod").is_dir() {
            let place = args.sdk.display();
            return Some(format!(
                "the SDK is not installed in {place}: install Node.js, and run `scripts/sdk install`"
            ));
        }
        let database = self.features.postgres.then_some(Contestant::Postgres);
        let mut needed = std::iter::once(self.contestant).chain(database);
        needed.find_map(|contestant| contestant.missing(args))
    }

    /// The extra environment variables for this node id. Later duplicates win.
    pub(super) fn environment(&self, node: usize) -> impl Iterator<Item = (&str, &str)> {
        self.variables
            .iter()
            .filter(move |variable| variable.nodes.is_empty() || variable.nodes.contains(&node))
            .map(|variable| (variable.name.as_str(), variable.value.as_str()))
    }

    fn change(&mut self, text: &str) -> Result<(), VariantError> {
        use Contestant::{Fastify, Fastify3, Pekko, Pekko3, Phalanx, Phalanx3, PhalanxAccount};
        let unreadable = || VariantError::Change(text.to_owned());
        let no_effect = || VariantError::NoEffect(text.to_owned());
        let is_phalanx = matches!(self.contestant, Phalanx | PhalanxAccount | Phalanx3);
        if self.features.enable(text) {
            return if is_phalanx { Ok(()) } else { Err(no_effect()) };
        }
        if matches!(text, "transfers" | "hot") {
            self.transfers |= text == "transfers";
            self.hot |= text == "hot";
            let has_effect = is_phalanx || self.contestant.has_transactions();
            return if has_effect { Ok(()) } else { Err(no_effect()) };
        }
        let (key, value) = text.split_once('=').ok_or_else(unreadable)?;
        let is_pekko = matches!(self.contestant, Pekko | Pekko3);
        let (name, nodes) = match key.split_once('@') {
            Some((name, nodes)) => {
                let nodes = self.node_list(nodes);
                (name, nodes.ok_or_else(|| VariantError::Node(text.into()))?)
            }
            None => (key, Vec::new()),
        };
        let is_setting = name.contains('.');
        let is_variable = !is_setting && !name.is_empty() && name == name.to_uppercase();
        match key {
            "aggregates" => self.aggregates = Some(value.parse().map_err(|_| unreadable())?),
            "binary" if is_phalanx => self.binary = Some(value.into()),
            "query-nodes" if self.contestant == Phalanx3 => {
                let count = value.parse::<usize>().ok().filter(|&count| count > 0);
                self.query_nodes = Some(count.ok_or_else(unreadable)?);
            }
            "route" if self.contestant == Phalanx3 => {
                let route = ROUTES.into_iter().find(|route| *route == value);
                self.route = Some(route.ok_or_else(unreadable)?);
            }
            "depth" if is_phalanx || matches!(self.contestant, Fastify | Fastify3) => {
                let depth = value.parse::<u16>().ok().filter(|&depth| depth > 0);
                self.depth = Some(depth.ok_or_else(unreadable)?);
            }
            "query-nodes" | "route" | "depth" => return Err(no_effect()),
            _ if key != "binary" && !is_setting && !is_variable => return Err(unreadable()),
            _ if is_phalanx || (is_pekko && is_variable) => self.set(name, value, nodes),
            _ => return Err(no_effect()),
        }
        Ok(())
    }

    /// Refuses combinations in which a change would be ignored.
    fn check(&self) -> Result<(), VariantError> {
        let features = self.features;
        let has_other_work = features.sagas.is_some()
            || matches!(features.typescript, Some(Work::Nested | Work::Saga));
        if self.hot && !self.transfers {
            Err(VariantError::NoEffect("hot".to_owned()))
        } else if self.transfers && has_other_work {
            Err(VariantError::Conflict("transfers"))
        } else if self.depth.is_some() && (has_other_work || features.keys) {
            Err(VariantError::Conflict("depth"))
        } else {
            Ok(())
        }
    }

    /// Parses a list such as `2,3`.
    fn node_list(&self, list: &str) -> Option<Vec<usize>> {
        let count = self.nodes;
        let node = |text: &str| text.parse().ok().filter(|node| (1..=count).contains(node));
        list.split(',').map(node).collect()
    }
}

impl FromStr for Variant {
    type Err = VariantError;

    fn from_str(text: &str) -> Result<Self, VariantError> {
        let mut parts = text.split('+');
        let name = parts.next().unwrap_or_default();
        let contestant = Contestant::from_str(name, true)
            .ok()
            .filter(|contestant| !matches!(contestant, Contestant::Redis | Contestant::Etcd3))
            .ok_or_else(|| VariantError::Contestant(name.to_owned()))?;
        let mut variant = Self::stock(contestant);
        text.clone_into(&mut variant.name);
        parts.try_for_each(|change| variant.change(change))?;
        variant.transfers |= variant.features.typescript == Some(Work::Transaction);
        variant.check()?;
        Ok(variant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_reach_the_nodes_that_they_name() {
        let text = "phalanx-3+cluster.shards=1+X@2,3=a=b+binary=/old+aggregates=7";
        let variant: Variant = text.parse().unwrap();
        let of = |node| variant.environment(node).collect::<Vec<_>>();
        assert_eq!(of(1), [("PHALANX__CLUSTER__SHARDS", "1")]);
        assert_eq!(of(3), [("PHALANX__CLUSTER__SHARDS", "1"), ("X", "a=b")]);
        assert_eq!(variant.binary, Some("/old".into()));
        assert_eq!((variant.aggregates, variant.name.as_str()), (Some(7), text));
    }

    #[test]
    fn one_shard_is_a_setting_of_three_nodes() {
        let variant: Variant = "phalanx-3-one-shard+route=leader".parse().unwrap();
        assert_eq!(variant.contestant, Contestant::Phalanx3);
        assert_eq!(variant.route, Some("leader"));
        let applies = variant.environment(3).last();
        assert_eq!(applies, Some(("PHALANX__CLUSTER__SHARDS", "1")));
    }

    #[test]
    fn production_is_four_features() {
        let features = |text: &str| text.parse::<Variant>().unwrap().features;
        let all = features("phalanx+keys+token+backup+reader");
        assert_eq!(features("phalanx+production"), all);
        assert!(all.keys && all.token && all.backup && all.reader && !all.postgres);
        assert_eq!(features("phalanx+sagas").sagas, Some(Sagas::Unawaited));
        assert_eq!(
            features("phalanx+sagas=awaited").sagas,
            Some(Sagas::Awaited)
        );
    }

    #[test]
    fn a_default_yields_to_the_variants_own_setting() {
        let mut variant: Variant = "phalanx-3+cluster.shards=96".parse().unwrap();
        variant.set_default("cluster.shards", "24", Vec::new());
        let applies = variant.environment(1).last();
        assert_eq!(applies, Some(("PHALANX__CLUSTER__SHARDS", "96")));
    }

    #[test]
    fn a_change_that_would_be_ignored_is_refused() {
        use VariantError::{Change, Conflict, Contestant, NoEffect, Node};
        for (text, error) in [
            ("redis", Contestant("redis".into())),
            ("phalanx+shards=1", Change("shards=1".into())),
            ("phalanx+aggregates=many", Change("aggregates=many".into())),
            ("phalanx-3+binary@1=/old", Change("binary@1=/old".into())),
            ("phalanx+X@2=1", Node("X@2=1".into())),
            ("phalanx+sagas=later", Change("sagas=later".into())),
            ("phalanx-3+query-nodes=0", Change("query-nodes=0".into())),
            ("phalanx+query-nodes=1", NoEffect("query-nodes=1".into())),
            ("phalanx-3+route=near", Change("route=near".into())),
            ("postgres-3+route=any", NoEffect("route=any".into())),
            ("postgres+keys", NoEffect("keys".into())),
            ("wal+transfers", NoEffect("transfers".into())),
            ("fastify+hot", NoEffect("hot".into())),
            ("postgres+depth=40", NoEffect("depth=40".into())),
            ("fastify+depth=0", Change("depth=0".into())),
            ("phalanx+depth=40+keys", Conflict("depth")),
            ("phalanx+sagas+transfers", Conflict("transfers")),
            ("wal+binary=/old", NoEffect("binary=/old".into())),
            (
                "pekko+cluster.shards=1",
                NoEffect("cluster.shards=1".into()),
            ),
        ] {
            assert_eq!(text.parse::<Variant>().unwrap_err(), error);
        }
    }
}
