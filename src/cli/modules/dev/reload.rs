//! Bundles and deploys the module after each save, and prints the outcome.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::client_types::ClientTypes;
use super::say;
use super::watch::Watch;
use crate::cli::modules::api::{Api, DeployFlags, Failure};
use crate::cli::modules::bundle::{self, ModuleSource};
use crate::cli::modules::report::{self, Deployment};
use crate::cli::{output, refusal};

/// How often a failed build is retried. The fix may be in an unwatched file: a new import, or a package being
/// installed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The last build's result. An identical result is neither deployed nor reported.
#[derive(Debug, PartialEq, Eq)]
enum Built {
    Nothing,
    Text(String),
    Error(String),
}

#[derive(Debug)]
pub(super) struct Reloader {
    file: PathBuf,
    name: String,
    types: Option<ClientTypes>,
    watch: Watch,
    last: Built,
    /// The name and version of the module that this process deployed last.
    active: Option<String>,
}

impl Reloader {
    pub(super) fn new(file: PathBuf, name: String, types: Option<ClientTypes>) -> Self {
        let mut watch = Watch::default();
        watch.set([file.clone()]);
        Self {
            file,
            name,
            types,
            watch,
            last: Built::Nothing,
            active: None,
        }
    }

    /// Runs until the process ends.
    pub(super) fn run(mut self, url: &str) {
        let deployments = self.types.take().map(|types| types.follow(url));
        let mut timeout = Some(Duration::ZERO);
        loop {
            let saved_at = self.watch.wait(timeout);
            if let Some(module) = self.build()
                && self.deploy(url, &module, saved_at)
                && let Some(deployments) = &deployments
            {
                // Ask for the client types to be regenerated. If the channel is full, such a request is
                // already waiting.
                deployments.try_send(()).ok();
            }
            timeout = (!matches!(self.last, Built::Text(_))).then_some(RETRY_INTERVAL);
        }
    }

    /// Bundles the module. Returns `None` if that fails or the result is unchanged.
    fn build(&mut self) -> Option<ModuleSource> {
        match bundle::build(&self.file) {
            Ok(bundle) => {
                let inputs = bundle.inputs.iter().chain([&self.file]);
                self.watch.set(inputs.cloned());
                self.record(Built::Text(bundle.text.clone())).then(|| {
                    bundle.warn();
                    let (name, text) = (self.name.clone(), bundle.text);
                    ModuleSource { name, text }
                })
            }
            Err(error) => {
                if self.record(Built::Error(error.to_string())) {
                    self.refuse(&error.to_string());
                }
                None
            }
        }
    }

    /// Records a build's result, and returns whether it differs from the previous one.
    fn record(&mut self, built: Built) -> bool {
        std::mem::replace(&mut self.last, built) != self.last
    }

    /// Returns whether the node accepted the module.
    fn deploy(&mut self, url: &str, module: &ModuleSource, saved_at: Instant) -> bool {
        let answer = match Api(url).deploy(module, DeployFlags::default()) {
            Ok(answer) => answer,
            Err(failure) => {
                self.explain(&failure);
                return false;
            }
        };
        match serde_json::from_slice::<Deployment>(&answer) {
            Ok(deployment) => {
                let (title, elapsed_ms) = (deployment.title(), saved_at.elapsed().as_millis());
                deployment.warn();
                say(&format!("{title} is active (took {elapsed_ms} ms)"));
                self.active = Some(title);
            }
            Err(error) => {
                output::message(&format_args!("failed to read the node's answer: {error}"));
            }
        }
        true
    }

    fn explain(&mut self, failure: &Failure) {
        let problem = refusal::problem(&failure.last);
        let mut text = (problem.as_ref()).map_or_else(|| failure.to_string(), report::problem);
        if problem.is_some_and(|problem| problem["code"] == "module-incompatible") {
            text += "\nTo delete the stored data and start afresh, run `phalanx dev` again with --reset.";
        }
        if failure.may_have_applied || refusal::is_retryable(&failure.last) {
            output::message(&format_args!("{text}\nTrying again."));
            self.last = Built::Nothing;
        } else {
            self.refuse(&text);
        }
    }

    fn refuse(&self, text: &str) {
        let kept = match &self.active {
            Some(title) => format!("{title} stays active"),
            None => "Nothing was deployed".to_owned(),
        };
        output::message(&format_args!("{text}\n{kept}; waiting for the next save."));
    }
}
