//! Bundles and deploys the modules after each save, and prints the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::client_types::ClientTypes;
use super::contracts::ContractFiles;
use super::say;
use super::watch::Watch;
use crate::cli::ask::Failure;
use crate::cli::modules::api::{Api, DeployFlags};
use crate::cli::modules::bundle::{self, Bundle, BundleError, ModuleSource};
use crate::cli::modules::report;
use crate::cli::output;

/// How often a failed build is retried. The fix may be in an unwatched file: a new import, or a package being
/// installed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The last build's result. An identical result is neither deployed nor reported.
#[derive(Debug, PartialEq, Eq)]
enum Built {
    Nothing,
    Sources(Vec<ModuleSource>),
    Error(String),
}

#[derive(Debug)]
pub(super) struct Reloader {
    /// Each module's file, by its name.
    files: BTreeMap<String, PathBuf>,
    /// The files that each module's last successful build has imported.
    inputs: BTreeMap<String, Vec<PathBuf>>,
    contracts: ContractFiles,
    types: Option<ClientTypes>,
    watch: Watch,
    last: Built,
    /// The name and version of each module that this process deployed last.
    active: Vec<String>,
}

impl Reloader {
    pub(super) fn new(files: BTreeMap<String, PathBuf>, types: Option<ClientTypes>) -> Self {
        let mut watch = Watch::default();
        watch.set(files.values().cloned());
        Self {
            files,
            inputs: BTreeMap::new(),
            contracts: ContractFiles::default(),
            types,
            watch,
            last: Built::Nothing,
            active: Vec::new(),
        }
    }

    /// Runs until the process ends.
    pub(super) fn run(mut self, url: &str) {
        let deployments = self.types.take().map(|types| types.follow(url));
        let mut timeout = Some(Duration::ZERO);
        loop {
            let saved_at = self.watch.wait(timeout);
            if let Some(modules) = self.build()
                && self.deploy(url, &modules, saved_at)
                && let Some(deployments) = &deployments
            {
                // Ask for the client types to be regenerated. If the channel is full, such a request is
                // already waiting.
                deployments.try_send(()).ok();
            }
            timeout = (!matches!(self.last, Built::Sources(_))).then_some(RETRY_INTERVAL);
        }
    }

    /// Bundles the modules. Returns `None` if that fails or the result is unchanged.
    fn build(&mut self) -> Option<Vec<ModuleSource>> {
        let mut bundles = self.bundle_all();
        // A module may build only once another's contract is written, and so on.
        for _ in 0..self.files.len() {
            if self.files.len() == 1 || !self.write_contracts(&bundles) {
                break;
            }
            bundles = self.bundle_all();
        }
        let bundles: Vec<Bundle> = match bundles.into_iter().collect::<Result<_, _>>() {
            Ok(bundles) => bundles,
            Err(error) => {
                if self.record(Built::Error(error.to_string())) {
                    self.refuse(&error.to_string());
                }
                return None;
            }
        };
        let named = self.files.keys().zip(&bundles);
        let sources = Vec::from_iter(named.map(|(name, bundle)| source(name, bundle)));
        self.record(Built::Sources(sources.clone())).then(|| {
            bundles.iter().for_each(Bundle::warn);
            sources
        })
    }

    /// The results are in the order of `files`.
    fn bundle_all(&mut self) -> Vec<Result<Bundle, BundleError>> {
        let bundles = Vec::from_iter(self.files.values().map(|file| bundle::build(file)));
        for (name, bundle) in self.files.keys().zip(&bundles) {
            if let Ok(bundle) = bundle {
                self.inputs.insert(name.clone(), bundle.inputs.clone());
            }
        }
        let watched = self.inputs.values().flatten().chain(self.files.values());
        self.watch.set(watched.cloned());
        bundles
    }

    /// Returns whether a contract file has changed.
    fn write_contracts(&mut self, bundles: &[Result<Bundle, BundleError>]) -> bool {
        let inputs = BTreeSet::from_iter(self.inputs.values().flatten().cloned());
        let mut has_changed = false;
        for ((name, file), bundle) in self.files.iter().zip(bundles) {
            if let Ok(bundle) = bundle {
                has_changed |= self.contracts.update(&source(name, bundle), file, &inputs);
            }
        }
        has_changed
    }

    /// Records a build's result, and returns whether it differs from the previous one.
    fn record(&mut self, built: Built) -> bool {
        std::mem::replace(&mut self.last, built) != self.last
    }

    /// Returns whether the node accepted the modules.
    fn deploy(&mut self, url: &str, modules: &[ModuleSource], saved_at: Instant) -> bool {
        let (api, flags) = (Api::new(url, false), DeployFlags::default());
        let answer = match modules {
            [module] => api.deploy(module, flags).map(|it| vec![it.value]),
            _ => (api.deploy_all(modules, flags)).map(|it| it.value.modules),
        };
        match answer {
            Ok(deployed) => {
                let titles: Vec<String> = deployed.iter().map(report::title).collect();
                let elapsed_ms = saved_at.elapsed().as_millis();
                report::warn(&deployed);
                for title in titles
                    .iter()
                    .filter(|it| modules.len() == 1 || !self.active.contains(it))
                {
                    say(&format!("{title} is active (took {elapsed_ms} ms)"));
                }
                self.active = titles;
            }
            Err(failure @ Failure::Malformed { .. }) => output::message(&failure),
            Err(failure) => {
                self.explain(&failure, api.may_have_applied.get());
                return false;
            }
        }
        true
    }

    fn explain(&mut self, failure: &Failure, may_have_applied: bool) {
        let problem = failure.problem();
        let mut text = (problem.as_ref()).map_or_else(|| failure.to_string(), report::problem);
        if failure.has_code("module-incompatible") {
            text += "\nTo delete the stored data and start afresh, run `phalanx dev` again with --reset.";
        }
        if may_have_applied || failure.is_retryable() {
            output::message(&format_args!("{text}\nTrying again."));
            self.last = Built::Nothing;
        } else {
            self.refuse(&text);
        }
    }

    fn refuse(&self, text: &str) {
        let kept = match self.active.as_slice() {
            [] => "Nothing was deployed".to_owned(),
            [title] => format!("{title} stays active"),
            titles => format!("{} stay active", titles.join(" and ")),
        };
        output::message(&format_args!("{text}\n{kept}; waiting for the next save."));
    }
}

fn source(name: &str, bundle: &Bundle) -> ModuleSource {
    ModuleSource {
        name: name.to_owned(),
        text: bundle.text.clone(),
    }
}
