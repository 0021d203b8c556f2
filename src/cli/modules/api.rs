//! The requests to `/v1/modules`. All of them are safe to repeat.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use phalanx_answers::modules::logs::ModuleLogs;
use phalanx_answers::modules::{
    Activate, ActiveModule, AllDeployed, Deployed, ModuleList, Sources,
};
use phalanx_modules::ModuleContract;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::bundle::ModuleSource;
use super::report;
use crate::cli::ask::{Answer, Failure, Node, Report, encoded};
use crate::cli::{output, settings};

/// The timeout for a deployment. It is long, because the node may have to search the whole log.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request is repeated while the answer is 503 or 504.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The flags of a deployment.
#[derive(Debug, Clone, Copy, Default, Args)]
#[command(about = None, long_about = None)]
pub(super) struct DeployFlags {
    /// Only check the module, and show what it would change
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Accept the loss of a stored field or value, of an import that was in use, or of a protection such as
    /// `present`, `unique`, `internal` or an inbox's `id`
    #[arg(long)]
    accept_loss: bool,
    /// Do not rebuild views whose code has changed, except views of a state
    #[arg(long)]
    keep_rows: bool,
    /// Accept that stored events replay to different states, and fold them all again
    #[arg(long)]
    refold: bool,
}

impl DeployFlags {
    /// The flags as a URL query string. Unset flags are omitted.
    fn query(self) -> String {
        let flags = [
            ("dry_run", self.dry_run),
            ("accept_loss", self.accept_loss),
            ("keep_rows", self.keep_rows),
            ("refold", self.refold),
        ];
        let mut query = String::new();
        for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            query.extend([if query.is_empty() { "?" } else { "&" }, name, "=true"]);
        }
        query
    }
}

/// A client of `/v1/modules`.
#[derive(Debug)]
pub(super) struct Api<'a> {
    node: Node<'a>,
    retry_period: Duration,
    /// Whether an attempt had an unknown outcome, so that it may have activated a module version despite a failure.
    pub(super) may_have_applied: Cell<bool>,
}

impl<'a> Api<'a> {
    pub(super) fn new(url: &'a str, json: bool) -> Self {
        Self {
            node: Node {
                timeout: REQUEST_TIMEOUT,
                ..Node::new(url, json)
            },
            retry_period: RETRY_PERIOD,
            may_have_applied: Cell::new(false),
        }
    }

    pub(super) fn list(&self) -> Result<Answer<ModuleList>, Failure> {
        self.get("/v1/modules")
    }

    pub(super) fn logs(
        &self,
        name: &str,
        after: Option<&str>,
    ) -> Result<Answer<ModuleLogs>, Failure> {
        let query = after.map(|it| format!("?after={}", encoded(it)));
        self.get(&format!("{}/logs{}", path(name), query.unwrap_or_default()))
    }

    pub(super) fn show(&self, name: &str) -> Result<Answer<ActiveModule>, Failure> {
        self.get(&path(name))
    }

    pub(super) fn contract(&self, name: &str) -> Result<Answer<ModuleContract>, Failure> {
        self.get(&(path(name) + "/contract"))
    }

    pub(super) fn deploy(
        &self,
        module: &ModuleSource,
        flags: DeployFlags,
    ) -> Result<Answer<Deployed>, Failure> {
        let path = path(&module.name) + &flags.query();
        let node = Node {
            headers: &[("content-type", "text/javascript")],
            ..self.deploying()
        };
        self.repeat(!flags.dry_run, || node.put(&path, &module.text))
    }

    pub(super) fn deploy_all(
        &self,
        modules: &[ModuleSource],
        flags: DeployFlags,
    ) -> Result<Answer<AllDeployed>, Failure> {
        let modules = modules
            .iter()
            .map(|it| (it.name.clone(), it.text.clone()))
            .collect();
        let (path, body) = (
            format!("/v1/modules{}", flags.query()),
            json!(Sources { modules }),
        );
        self.repeat(!flags.dry_run, || self.deploying().post(&path, &body))
    }

    pub(super) fn activate(
        &self,
        name: &str,
        version: u64,
        flags: DeployFlags,
    ) -> Result<Answer<Deployed>, Failure> {
        let path = format!("{}/activate{}", path(name), flags.query());
        let body = json!(Activate { version });
        self.repeat(!flags.dry_run, || self.deploying().post(&path, &body))
    }

    /// [`Node::finish`], with the reasons of a refused deployment and advice about modules.
    pub(super) fn finish(&self, result: Result<Report, Failure>) -> ExitCode {
        let is_uncertain = result.is_err() && self.may_have_applied.get();
        let problem = result.as_ref().err().and_then(Failure::problem);
        let code = if !self.node.json
            && let Some(problem) = problem
            && let Some(next) = advice(&problem.code, self.node.url)
        {
            output::failed(&format_args!("{}\nNext: {next}", report::problem(&problem)))
        } else {
            self.node.finish(result)
        };
        if is_uncertain {
            settings::warn(
                "the module version may be active despite the error; repeating the command is safe",
            );
        }
        code
    }

    fn deploying(&self) -> Node<'a> {
        Node {
            timeout: DEPLOY_TIMEOUT,
            ..self.node
        }
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Answer<T>, Failure> {
        self.repeat(false, || self.node.get(path))
    }

    fn repeat<T>(
        &self,
        is_change: bool,
        mut ask: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.retry_period;
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let failure = match ask() {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if is_change && (failure.is_unanswered() || matches!(failure.status(), Some(502 | 504)))
            {
                self.may_have_applied.set(true);
            }
            if !matches!(failure.status(), Some(503 | 504)) || Instant::now() >= deadline {
                return Err(failure);
            }
            std::thread::sleep(delay);
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }
}

fn path(name: &str) -> String {
    format!("/v1/modules/{}", encoded(name))
}

/// Advice on what to do about the module-related problem `code`. `None` for any other code.
fn advice(code: &str, url: &str) -> Option<String> {
    let list = format!("`phalanx modules list --url {url}`");
    Some(match code {
        "module-invalid" => "correct the module and deploy it again.".to_owned(),
        "module-incompatible" => format!("{url}/problems/{code} explains the reasons."),
        "unknown-module" => format!("{list} shows the modules and their latest versions."),
        "outcome-unknown" => format!("{list} shows the active versions."),
        "content-too-large" => {
            "make the module or its imports smaller, or raise `modules.max_source_bytes` on every node.".to_owned()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::RequestError;

    /// Simulates responses with these statuses, repeating the last one. Returns whether the request succeeded, the
    /// number of attempts, and whether one had an unknown outcome.
    fn answered(retry_period: Duration, statuses: &[u16]) -> (bool, usize, bool) {
        let api = Api {
            retry_period,
            ..Api::new("", false)
        };
        let mut attempts = 0;
        let outcome = api.repeat(true, || {
            let status = statuses[attempts.min(statuses.len() - 1)];
            attempts += 1;
            match http::StatusCode::from_u16(status).unwrap() {
                http::StatusCode::OK => Ok(()),
                status => Err(Failure::Request(RequestError::Status {
                    url: String::new(),
                    status,
                    text: String::new(),
                })),
            }
        });
        (outcome.is_ok(), attempts, api.may_have_applied.get())
    }

    #[test]
    fn only_503_and_504_are_repeated_and_not_for_ever() {
        assert_eq!(answered(RETRY_PERIOD, &[503, 504, 200]), (true, 3, true));
        assert_eq!(answered(RETRY_PERIOD, &[409, 200]), (false, 1, false));
        assert!(matches!(
            answered(FIRST_RETRY_DELAY, &[503]),
            (false, _, false)
        ));
    }

    #[test]
    fn a_later_refusal_does_not_hide_an_unknown_outcome() {
        assert_eq!(answered(RETRY_PERIOD, &[504, 503, 403]), (false, 3, true));
    }
}
