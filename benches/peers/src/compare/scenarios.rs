//! Scenarios, each run on fresh nodes: TypeScript, growth, the view writer and failover.

mod failover;
mod growth;
mod rounds;
mod traffic;
mod view_writer;

use serde::Serialize;
use serde_json::{Map, Value};

use super::contestant::{Contestant, Group};
use super::running::Running;
use super::variant::Variant;
use super::{Args, CompareError, measure, variants};

/// Options that cannot be combined with a scenario, because they would have no effect.
const CONFLICTS: [&str; 6] = [
    "only",
    "transfers",
    "clients",
    "reads",
    "plot",
    "soak_minutes",
];

/// The first of each group is the one that the others are compared with.
const TYPESCRIPT_VARIANTS: [&str; 10] = [
    "phalanx+cluster.shards=1",
    "phalanx+typescript",
    "fastify",
    "phalanx+typescript=nested",
    "phalanx+typescript=saga",
    "phalanx+typescript=transaction",
    "postgres-3",
    "fastify-3",
    "phalanx-3-one-shard",
    "phalanx-3+typescript",
];

/// The options of the scenarios.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ScenarioOptions {
    /// Measure only a TypeScript module, on one node and three, beside Rust and beside Fastify over PostgreSQL.
    #[arg(long, conflicts_with_all = CONFLICTS, conflicts_with = "variants")]
    typescript: bool,
    /// Run only the growth scenario, which measures the work per node at a fixed load and increasing cluster sizes.
    /// The default variant is `phalanx-3+query-nodes=2`.
    #[arg(long, conflicts_with_all = CONFLICTS)]
    growth: bool,
    /// Cluster sizes for `--growth`; ratios are to the first.
    #[arg(long, value_delimiter = ',', default_value = "3,6,9", value_parser = clap::value_parser!(u8).range(3..=100))]
    growth_nodes: Vec<u8>,
    /// Deposits per second for `--growth`.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    growth_rate: u32,
    /// Seconds of load for `--growth`.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    growth_seconds: u32,
    /// Measure only the view writer's peak events per second, for `phalanx` and `phalanx+views=postgres`
    /// or the variants.
    #[arg(long, conflicts_with_all = CONFLICTS)]
    view_writer: bool,
    /// Events in the backlog for `--view-writer`.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    view_events: u64,
    /// Measure only the slowest command across `kill -9` of a leader, for `phalanx-3` or the variants.
    #[arg(long, conflicts_with_all = CONFLICTS)]
    failover: bool,
    /// How many times to kill a leader in each variant.
    #[arg(long, default_value_t = 5, requires = "failover")]
    kills: usize,
}

/// The scenario results, skipped measurements and failures, for the printed report and the JSON file.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcome {
    #[serde(skip)]
    tables: String,
    /// Samples keyed by scenario name.
    #[serde(flatten)]
    samples: Map<String, Value>,
    pub(super) skipped: Vec<String>,
    pub(super) failures: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    TypeScript,
    Growth,
    ViewWriter,
    Failover,
}

impl ScenarioOptions {
    /// The scenarios selected by flags.
    pub(super) fn chosen(&self) -> Vec<Scenario> {
        let flags = [
            self.typescript.then_some(Scenario::TypeScript),
            self.growth.then_some(Scenario::Growth),
            self.view_writer.then_some(Scenario::ViewWriter),
            self.failover.then_some(Scenario::Failover),
        ];
        flags.into_iter().flatten().collect()
    }
}

impl Outcome {
    /// The tables, then what was skipped and what failed.
    pub(super) fn render(&self) -> String {
        let mut text = self.tables.clone();
        text.extend(self.skipped.iter().map(|line| format!("SKIPPED {line}\n")));
        text.extend(self.failures.iter().map(|line| format!("FAILED {line}\n")));
        text
    }

    /// Notes that `what` cannot be measured here.
    pub(super) fn skip(&mut self, what: &str, reason: &str) {
        eprintln!("compare: SKIPPED {what}: {reason}");
        self.skipped.push(format!("{what}: {reason}"));
    }

    pub(super) fn add(&mut self, name: &str, table: &str, samples: Value) {
        self.tables += table;
        self.samples.insert(name.to_owned(), samples);
    }
}

impl Scenario {
    /// The scenarios of the full comparison.
    pub(super) const STANDARD: [Self; 3] = [Self::TypeScript, Self::Growth, Self::ViewWriter];

    fn flag(self) -> &'static str {
        match self {
            Self::TypeScript => "--typescript",
            Self::Growth => "--growth",
            Self::ViewWriter => "--view-writer",
            Self::Failover => "--failover",
        }
    }

    /// Returns `named`, the variants from the command line, or the scenario's defaults if there are none. Fails if a
    /// variant uses a contestant or an option that this scenario does not support.
    fn variants(self, named: &[Variant]) -> Result<Vec<Variant>, CompareError> {
        let (contestant, defaults): (Contestant, &[&str]) = match self {
            Self::TypeScript => (Contestant::Phalanx, &TYPESCRIPT_VARIANTS),
            Self::Growth => (Contestant::Phalanx3, &["phalanx-3+query-nodes=2"]),
            Self::ViewWriter => (Contestant::Phalanx, &["phalanx", "phalanx+views=postgres"]),
            Self::Failover => (Contestant::Phalanx3, &["phalanx-3"]),
        };
        if named.is_empty() {
            let parsed: Result<Vec<Variant>, _> = defaults
                .iter()
                .map(|text| text.parse::<Variant>())
                .collect();
            return parsed.map_err(|error| CompareError::Measure(error.to_string()));
        }
        for variant in named {
            let features = variant.features;
            let why = if variant.contestant != contestant {
                format!("supports only variants of {}", contestant.name())
            } else if variant.route.is_some() {
                "does not support +route".to_owned()
            } else if features.sagas.is_some() {
                "sends no sagas".to_owned()
            } else if features.typescript.is_some() {
                "does not support +typescript".to_owned()
            } else if variant.transfers || variant.depth.is_some() {
                "sends only its own deposits".to_owned()
            } else if features.reader && self != Self::Growth {
                "does not support variants that read a view".to_owned()
            } else if features.keys && self == Self::ViewWriter {
                "sends no keys".to_owned()
            } else {
                continue;
            };
            let why = format!("{}: {} {why}", variant.name, self.flag());
            return Err(CompareError::Measure(why));
        }
        Ok(named.to_vec())
    }

    /// Describes a missing prerequisite for running `variant`, if any.
    fn missing(self, args: &Args, variant: &Variant) -> Option<String> {
        if !cfg!(target_os = "linux") {
            return Some("it needs Linux".to_owned());
        }
        if self == Self::Growth && traffic::program().is_none() {
            return Some("`ss` is missing: install it with `apt-get install iproute2`".to_owned());
        }
        variant.missing(args)
    }
}

/// Measures `scenarios` one after the other.
pub(super) async fn measure(
    args: &Args,
    scenarios: &[Scenario],
    outcome: &mut Outcome,
) -> Result<(), CompareError> {
    let mut planned = Vec::new();
    for &scenario in scenarios {
        let mut variants = scenario.variants(&args.variants.variants)?;
        variants.retain(|variant| {
            let missing = scenario.missing(args, variant);
            if let Some(reason) = &missing {
                outcome.skip(&format!("{} {}", scenario.flag(), variant.name), reason);
            }
            missing.is_none()
        });
        if !variants.is_empty() {
            planned.push((scenario, variants));
        }
    }
    for (scenario, variants) in planned {
        match scenario {
            Scenario::TypeScript => Box::pin(typescript(args, &variants, outcome)).await,
            Scenario::Growth => Box::pin(growth::compare(args, &variants, outcome)).await,
            Scenario::ViewWriter => Box::pin(view_writer::compare(args, &variants, outcome)).await,
            Scenario::Failover => Box::pin(failover::compare(args, &variants, outcome)).await,
        }
    }
    Ok(())
}

async fn typescript(args: &Args, all: &[Variant], outcome: &mut Outcome) {
    for group in Group::ALL {
        let mut members = all.to_vec();
        members.retain(|it| it.contestant.group() == group);
        if !members.is_empty() {
            let title = format!("TypeScript on {}", group.name());
            variants::tabulate(args, &title, &members, outcome).await;
        }
    }
}

/// Starts a variant, creates the accounts that `load` needs, and waits until shard leadership is balanced.
async fn prepared(
    args: &Args,
    variant: &Variant,
    load: measure::Load<'_>,
) -> Result<Running, CompareError> {
    let mut running = Box::pin(variant.start(args)).await?;
    running.ready().await?;
    Box::pin(measure::prepare(args, &running, load)).await?;
    running.ready().await?;
    Ok(running)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scenario_takes_its_own_defaults() {
        for scenario in [Scenario::Growth, Scenario::ViewWriter, Scenario::Failover] {
            let defaults = scenario.variants(&[]).unwrap();
            assert!(!defaults.is_empty());
            assert_eq!(scenario.variants(&defaults).unwrap().len(), defaults.len());
        }
    }

    #[test]
    fn a_variant_that_a_scenario_would_ignore_is_refused() {
        for (scenario, text, why) in [
            (Scenario::Growth, "phalanx", "only variants of phalanx-3"),
            (Scenario::Growth, "phalanx-3+sagas", "no sagas"),
            (Scenario::Failover, "phalanx-3+production", "read a view"),
            (Scenario::Growth, "phalanx-3+depth=40", "own deposits"),
            (Scenario::ViewWriter, "phalanx+keys", "no keys"),
        ] {
            let error = scenario.variants(&[text.parse().unwrap()]).unwrap_err();
            assert!(error.to_string().ends_with(why), "{error}");
        }
    }

    #[test]
    fn an_outcome_names_what_is_missing_from_its_tables() {
        let mut outcome = Outcome::default();
        outcome.add("growth", "table\n", Value::from(1));
        outcome.skip("a", "b");
        outcome.failures.push("c".to_owned());
        assert_eq!(outcome.render(), "table\nSKIPPED a: b\nFAILED c\n");
        let expected = serde_json::json!({"growth": 1, "skipped": ["a: b"], "failures": ["c"]});
        assert_eq!(serde_json::to_value(&outcome).unwrap(), expected);
    }
}
