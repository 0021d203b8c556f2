//! A contestant with changes, written as `phalanx-3+cluster.shards=1+aggregates=1000`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::ValueEnum as _;
use thiserror::Error;

use super::contestant::{Contestant, Group};

/// A contestant, and how it differs from the stock one.
#[derive(Debug, Clone)]
pub(super) struct Variant {
    /// As it was written.
    pub(super) name: String,
    pub(super) contestant: Contestant,
    /// Serves in place of `--phalanx`, which still generates the load.
    pub(super) binary: Option<PathBuf>,
    /// In place of `--aggregates`.
    pub(super) aggregates: Option<u64>,
    variables: Vec<Variable>,
}

#[derive(Debug, Clone)]
struct Variable {
    name: String,
    value: String,
    /// Counted from 1; empty for all.
    nodes: Vec<usize>,
}

/// Why a variant cannot be read.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum VariantError {
    #[error("`{0}` is not a contestant with HTTP; see --only for the names")]
    Contestant(String),
    #[error("`{0}` is none of section.key=VALUE, VARIABLE=VALUE, binary=PATH and aggregates=COUNT")]
    Change(String),
    #[error("`{0}` names a node that the contestant does not have")]
    Node(String),
    #[error("`{0}` has no effect on this contestant")]
    NoEffect(String),
}

impl Variant {
    /// The contestant as it is.
    pub(super) fn stock(contestant: Contestant) -> Self {
        Self {
            name: contestant.name().to_owned(),
            contestant,
            binary: None,
            aggregates: None,
            variables: Vec::new(),
        }
    }

    /// Sets an environment variable, or a setting of Phalanx if `key` has a dot, on `nodes`.
    pub(super) fn set(&mut self, key: &str, value: &str, nodes: Vec<usize>) {
        let name = if key.contains('.') {
            format!("PHALANX__{}", key.replace('.', "__").to_uppercase())
        } else {
            key.to_owned()
        };
        let value = value.to_owned();
        self.variables.push(Variable { name, value, nodes });
    }

    /// The extra variables of a node, counted from 1.
    pub(super) fn environment(&self, node: usize) -> impl Iterator<Item = (&str, &str)> {
        self.variables
            .iter()
            .filter(move |variable| variable.nodes.is_empty() || variable.nodes.contains(&node))
            .map(|variable| (variable.name.as_str(), variable.value.as_str()))
    }

    fn change(&mut self, text: &str) -> Result<(), VariantError> {
        use Contestant::{Pekko, Pekko3, Phalanx, Phalanx3, PhalanxAccount};
        let unreadable = || VariantError::Change(text.to_owned());
        let (key, value) = text.split_once('=').ok_or_else(unreadable)?;
        let is_phalanx = matches!(self.contestant, Phalanx | PhalanxAccount | Phalanx3);
        let is_pekko = matches!(self.contestant, Pekko | Pekko3);
        let (name, nodes) = match key.split_once('@') {
            Some((name, nodes)) => {
                let nodes = self.nodes(nodes);
                (name, nodes.ok_or_else(|| VariantError::Node(text.into()))?)
            }
            None => (key, Vec::new()),
        };
        let is_setting = name.contains('.');
        let is_variable = !is_setting && !name.is_empty() && name == name.to_uppercase();
        match key {
            "aggregates" => self.aggregates = Some(value.parse().map_err(|_| unreadable())?),
            "binary" if is_phalanx => self.binary = Some(value.into()),
            _ if key != "binary" && !is_setting && !is_variable => return Err(unreadable()),
            _ if is_phalanx || (is_pekko && is_variable) => self.set(name, value, nodes),
            _ => return Err(VariantError::NoEffect(text.to_owned())),
        }
        Ok(())
    }

    /// Reads `2,3`.
    fn nodes(&self, list: &str) -> Option<Vec<usize>> {
        let count = match self.contestant.group() {
            Group::One => 1,
            Group::Three => 3,
        };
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
    fn a_change_that_would_be_ignored_is_refused() {
        use VariantError::{Change, Contestant, NoEffect, Node};
        for (text, error) in [
            ("redis", Contestant("redis".into())),
            ("phalanx+shards=1", Change("shards=1".into())),
            ("phalanx+aggregates=many", Change("aggregates=many".into())),
            ("phalanx-3+binary@1=/old", Change("binary@1=/old".into())),
            ("phalanx+X@2=1", Node("X@2=1".into())),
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
