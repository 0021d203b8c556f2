//! Renders a node's problem response for the operator, with a suggested next step.
//!
//! With `--json` the problem is printed verbatim to standard output.

use std::fmt::Write as _;
use std::process::ExitCode;

use phalanx_answers::modules::Reason;
use phalanx_answers::modules::plan::DeploymentPlan;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::Node;
use crate::cli::client::RequestError;
use crate::cli::output;

/// What a request is about, which determines the advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    General,
    Subscriptions,
    Sources,
    /// The projections of the member `node`, or else of the node that is asked.
    Projections {
        node: Option<u64>,
    },
}

/// The fields of a problem response that commands read. One that the response lacks is empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    pub(crate) code: String,
    pub(crate) status: u16,
    pub(crate) title: String,
    pub(crate) detail: String,
    pub(crate) retryable: bool,
    /// Which rule refused the request, for the codes that have several.
    #[serde(deserialize_with = "or_empty")]
    pub(crate) rejection: String,
    /// The role that the request needs, and that no member has.
    #[serde(deserialize_with = "or_empty")]
    pub(crate) role: String,
    /// Why a deployment is refused, and what it would have changed.
    #[serde(deserialize_with = "or_empty")]
    pub(crate) reasons: Vec<Reason>,
    #[serde(deserialize_with = "or_empty")]
    pub(crate) plan: Option<DeploymentPlan>,
    outcome: String,
    #[serde(deserialize_with = "or_empty")]
    pointer: String,
    #[serde(deserialize_with = "or_empty")]
    justifications: Vec<Justification>,
    #[serde(deserialize_with = "or_empty")]
    views: Vec<String>,
}

/// Reads a field whose name an application's rejection may use for something else.
fn or_empty<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(field)?).unwrap_or_default())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Justification {
    name: String,
    description: String,
}

impl Problem {
    pub(super) fn of(error: &RequestError) -> Option<Self> {
        Self::deserialize(problem(error)?).ok()
    }
}

/// Prints the error. Returns exit code 1, or 2 for an invalid URL, token or CA.
pub(super) fn print(error: &RequestError, node: &Node<'_>) -> ExitCode {
    if matches!(error, RequestError::Url { .. } | RequestError::Options(_)) {
        return output::unusable(error);
    }
    if node.json
        && let Some(problem) = problem(error)
    {
        _ = output::result(format!("{problem:#}\n").as_bytes());
        return ExitCode::FAILURE;
    }
    // A response without a problem code came from a proxy or another server.
    match Problem::of(error).filter(|it| !it.code.is_empty() && !it.title.is_empty()) {
        Some(problem) => output::failed(&render_problem(&problem, node.url, node.topic)),
        None => output::failed(error),
    }
}

/// The problem that a node answered with.
fn problem(error: &RequestError) -> Option<Value> {
    let RequestError::Status { text, .. } = error else {
        return None;
    };
    serde_json::from_str(text).ok().filter(Value::is_object)
}

/// Renders a problem as text.
fn render_problem(problem: &Problem, url: &str, topic: Topic) -> String {
    let mut words = format!("{} ({})\n  {}", problem.title, problem.code, problem.detail);
    if !problem.pointer.is_empty() {
        // Writing to a string cannot fail.
        write!(words, "\n  at {} of the request", problem.pointer).ok();
    }
    if problem.outcome == "unknown" {
        words.push_str("\n  the request may have taken effect anyway");
    }
    let next = advice(&problem.code, &problem.rejection, url, topic);
    write!(words, "\nNext: {next}").ok();
    for Justification { name, description } in &problem.justifications {
        write!(words, "\n  {name:16}  {description}").ok();
    }
    if !problem.views.is_empty() {
        let views = problem.views.join(", ");
        write!(words, "\nRead models that serve this type: {views}").ok();
    }
    words
}

fn advice(code: &str, rejection: &str, url: &str, topic: Topic) -> String {
    let node_flags = match topic {
        Topic::Projections { node: Some(node) } => format!("--url {url} --node {node}"),
        _ => format!("--url {url}"),
    };
    let status = format!("`phalanx cluster status --url {url}`");
    let projections = format!("`phalanx projections list {node_flags}`");
    match (code, rejection) {
        ("unknown-subscription" | "not-found" | "outcome-unknown", _)
            if topic == Topic::Subscriptions =>
        {
            format!(
                "`phalanx subscriptions list {node_flags}` shows the subscriptions, and `phalanx \
                 subscriptions parked NAME {node_flags}` shows their parked messages."
            )
        }
        ("not-found", _) if topic == Topic::Sources => format!(
            "`phalanx sources list {node_flags}` shows the sources, and `phalanx sources parked NAME \
             {node_flags}` shows their parked messages."
        ),
        ("outcome-unknown", _) if topic == Topic::Sources => {
            format!("`phalanx sources list {node_flags}` shows the outcome; retrying is safe.")
        }
        ("source-conflict", _) => {
            "fix the cause, and retry. To give up on the affected messages instead, use `skip` for parked \
             ones, or `resume --accept-gap` for those that the broker dropped before they were read."
                .to_owned()
        }
        ("outcome-unknown", _) if matches!(topic, Topic::Projections { .. }) => {
            format!("{projections} shows the outcome.")
        }
        ("justification-required" | "justification-unknown", _) => {
            "say why the state has to be fresh with --justification NAME, or use `at` or `history`, which \
             need no justification."
                .to_owned()
        }
        ("aggregate-not-found", _) => {
            "check the type and the id, and the time if one was given.".to_owned()
        }
        ("aggregate-erased", _) => {
            format!(
                "`phalanx erase TYPE/ID --status {node_flags}` shows whether its data is purged."
            )
        }
        ("erasure-refused", _) => {
            "bring the aggregate into a state in which its type allows erasure, and retry."
                .to_owned()
        }
        ("not-erased", _) => format!("`phalanx erase TYPE/ID {node_flags}` erases it."),
        ("unknown-aggregate-type", _) => format!("{url}/v1/types lists the node's aggregate types."),
        ("sequence-not-reached", _) => "ask for a sequence number that exists.".to_owned(),
        ("not-found" | "unknown-view", _) => format!(
            "{projections} shows the projections, and `phalanx projections parked NAME {node_flags}` \
             shows their parked events."
        ),
        ("rebuild-running", _) => format!(
            "`phalanx projections rebuild NAME --wait {node_flags}` waits for the running rebuild, and \
             {projections} shows the progress."
        ),
        ("unknown-node", _) => format!("{status} shows the members."),
        ("unknown-shard", _) => format!("{status} shows the shards."),
        ("transfer-refused", _) => format!(
            "{status} shows the shard's voters, the draining nodes and each replica's lag; a \
             lagging replica catches up by itself, and `phalanx cluster undrain ID` ends a drain."
        ),
        ("membership-refused", "id-taken") => format!(
            "{status} shows the members. If this node is listed as connected, it has already joined. A \
             different node, or one whose data was deleted, needs a node.id that was never used, both in this \
             command and in its config file."
        ),
        ("membership-refused", "id-used") => format!(
            "give the new node a node.id that was never used, both in this command and in its config file; \
             {status} shows the members."
        ),
        ("membership-refused", "address-taken") => {
            format!(
                "give the address at which the new node itself listens. If it replaces the member \
                 at that address, remove that member first: `phalanx cluster leave`. {status} \
                 shows the members."
            )
        }
        ("membership-refused", "last-member") => {
            "stop the node to shut the cluster down, or let another node join first.".to_owned()
        }
        ("membership-refused", "cluster-of-one") => {
            "add the new node to [[cluster.peers]] in the running node's config file, restart the \
             running node, and retry."
                .to_owned()
        }
        ("membership-refused", "leaving") => {
            "start a new node under a new id and let it join: `phalanx cluster join`.".to_owned()
        }
        ("switch-refused", "backup-off" | "backup-failing") => {
            format!("switching to a standby needs a working backup; see `phalanx backup status --url {url}`.")
        }
        ("switch-refused", _) => {
            format!("`phalanx standby status --url {url}` shows the state of that cluster.")
        }
        ("standby" | "sealed", _) => format!(
            "send the request to the active cluster; `phalanx standby status --url {url}` shows the state of \
             this one."
        ),
        ("member-unreachable", _) => format!(
            "{status} shows why it is unreachable; if it is running, ask it directly with --url. Retrying is safe."
        ),
        ("transfer-timeout" | "outcome-unknown", _) => {
            format!("{status} shows the outcome; retrying is safe.")
        }
        ("no-leader" | "not-ready" | "overloaded" | "shutting-down", _) => {
            format!("retry in a moment, or ask another member; {status} shows the leaders.")
        }
        ("unauthenticated", _) => {
            "pass a valid token with --token-file FILE, or in the variable PHALANX_TOKEN."
                .to_owned()
        }
        ("forbidden", _) => {
            "use a token whose roles allow this, or add the permission to the policy file."
                .to_owned()
        }
        ("malformed-body", _) => "correct the errors listed above.".to_owned(),
        _ => format!("{url}/problems/{code} says what this means."),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(problem: Value) -> String {
        let problem = Problem::deserialize(problem).unwrap();
        render_problem(&problem, "http://n:1", Topic::General)
    }

    #[test]
    fn a_refusal_is_told_by_title_detail_and_what_to_do() {
        let problem = json!({
            "type": "/problems/unknown-node",
            "title": "There is no such member of the cluster",
            "status": 404,
            "detail": "there is no member 9; the members are 1 and 2",
            "code": "unknown-node",
            "pointer": "/to",
            "outcome": "not_applied",
            "trace_id": "0af7",
        });
        assert_eq!(
            rendered(problem),
            "There is no such member of the cluster (unknown-node)\n  \
             there is no member 9; the members are 1 and 2\n  \
             at /to of the request\n\
             Next: `phalanx cluster status --url http://n:1` shows the members."
        );
    }

    #[test]
    fn an_unknown_outcome_is_said_and_a_code_of_another_release_has_its_page() {
        let problem = json!({
            "title": "Something new", "detail": "it says", "code": "brand-new", "outcome": "unknown",
        });
        assert_eq!(
            rendered(problem),
            "Something new (brand-new)\n  it says\n  the request may have taken effect anyway\n\
             Next: http://n:1/problems/brand-new says what this means."
        );
    }

    #[test]
    fn the_fields_of_a_rejection_may_have_any_type() {
        let problem =
            json!({"code": "command-rejected", "role": 3, "plan": "gold", "reasons": ["late"]});
        let problem = Problem::deserialize(problem).unwrap();
        assert_eq!(problem.code, "command-rejected");
    }

    #[test]
    fn a_missing_justification_lists_those_that_are_declared() {
        let problem = json!({
            "code": "justification-required",
            "title": "A fresh read needs a justification",
            "detail": "a fresh read needs a reason",
            "justifications": [{"name": "operator", "description": "Somebody looks."}],
            "views": ["accounts", "account_totals"],
        });
        let text = rendered(problem);
        assert!(text.contains("--justification NAME"), "{text}");
        assert!(
            text.contains("\n  operator          Somebody looks."),
            "{text}"
        );
        assert!(text.ends_with("accounts, account_totals"), "{text}");
    }

    #[test]
    fn a_refusal_about_projections_names_the_command_that_helps() {
        let next = |code| advice(code, "", "http://n:1", Topic::General);
        assert!(next("rebuild-running").contains("phalanx projections rebuild NAME --wait"));
        for code in ["not-found", "unknown-view"] {
            assert!(next(code).contains("phalanx projections list --url http://n:1"));
        }
        for code in ["rebuild-running", "unknown-view", "outcome-unknown"] {
            let next = advice(code, "", "http://n:1", Topic::Projections { node: Some(3) });
            assert!(next.contains("--url http://n:1 --node 3` "), "{next}");
            assert!(!next.contains("cluster status"), "{next}");
        }
    }

    #[test]
    fn each_refusal_of_members_has_advice_of_its_own() {
        let rejections = [
            "id-taken",
            "address-taken",
            "last-member",
            "cluster-of-one",
            "leaving",
        ];
        let mut seen = std::collections::BTreeSet::new();
        for rejection in rejections {
            let next = advice(
                "membership-refused",
                rejection,
                "http://n:1",
                Topic::General,
            );
            assert!(!next.contains("/problems/"), "{rejection}: {next}");
            assert!(seen.insert(next), "{rejection}");
        }
    }
}
