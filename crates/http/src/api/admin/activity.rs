//! `GET /v1/cluster/activity`: collects from every member the few metrics that the web console charts.

use std::time::Duration;

use axum::extract::State;
use futures_util::future::join_all;
use http::StatusCode;
use phalanx_actors::hidden;
use phalanx_answers::cluster::{ClusterActivity, LatencyBucket, NodeActivity};
use phalanx_cluster::protocol::QueryResponse;
use phalanx_net::NodeId;

use crate::api::Endpoint;
use crate::api::aggregates::command;
use crate::api::app::App;
use crate::api::extract::{AppState, NoQuery};
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

/// The internal path that members query. No route serves it to clients.
const MEMBER_PATH: &str = "/members/activity";
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/cluster/activity", answer)
            .access(Permission::Metrics, NodeRole::Any)
            .describe(
                "readClusterActivity",
                Tag::OPERATION,
                "Read the command counters of all members",
            )
            .reply::<ClusterActivity>(200, "The counters of each member that answered.")
            .problems(&[400]),
    ]
}

async fn answer(State(app): AppState, _: NoQuery) -> Answered {
    let mut others = app.manager.member_ids();
    others.retain(|node| *node != app.node_id);
    let queries = app.queries.as_ref();
    let ask = |node| async move { queries?.get_json(node, MEMBER_PATH, MEMBER_TIMEOUT).await };
    let answers = join_all(others.iter().copied().map(ask)).await;
    let mut cluster = ClusterActivity::default();
    cluster.nodes.push(own(&app));
    for (node, activity) in others.into_iter().zip(answers) {
        match activity {
            Some(activity) => cluster.nodes.push(activity),
            None => cluster.missing.push(node),
        }
    }
    cluster.nodes.sort_by_key(|it| it.node);
    rendered(&cluster)
}

/// Answers another member's request for this node's counters. Returns `None` if `target` is a different path.
pub(crate) fn answer_member(app: &App, target: &str) -> Option<QueryResponse> {
    (target == MEMBER_PATH).then(|| QueryResponse {
        status: StatusCode::OK.as_u16(),
        headers: Vec::new(),
        body: serde_json::to_vec(&own(app)).unwrap_or_default().into(),
    })
}

fn own(app: &App) -> NodeActivity {
    parse(app.node_id, &app.prometheus.render())
}

/// Extracts a node's activity from its metrics in Prometheus' text format. The metrics recorder offers no other way
/// to read them.
fn parse(node: NodeId, text: &str) -> NodeActivity {
    let mut activity = NodeActivity {
        node,
        ..NodeActivity::default()
    };
    for (series, value) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
        let Some((name, labels)) = series.split_once('{') else {
            continue;
        };
        let count = || value.parse::<u64>().unwrap_or_default();
        match name {
            "phalanx_commands_total" if !hidden::is_hidden(label(labels, "aggregate_type=\"")) => {
                activity.commands += count();
                if label(labels, "outcome=\"") == "rejected" {
                    activity.rejections += count();
                }
            }
            "phalanx_http_request_duration_seconds_bucket"
                if label(labels, "route=\"") == command::PATH =>
            {
                let requests = count();
                match label(labels, "le=\"").parse::<f64>() {
                    Ok(seconds) if seconds.is_finite() => {
                        activity.latency.push(LatencyBucket { seconds, requests });
                    }
                    _ => activity.requests = requests,
                }
            }
            "phalanx_projection_lag_seconds" => {
                let lag = value.parse::<f64>().unwrap_or_default();
                activity.view_lag_seconds = activity.view_lag_seconds.max(lag);
            }
            _ => {}
        }
    }
    activity
}

/// Returns a label's value from a Prometheus label list, or an empty string if the label is absent. `start` is the
/// text before the value, such as `outcome="`.
fn label<'a>(labels: &'a str, start: &str) -> &'a str {
    let rest = labels.split_once(start).map_or("", |(_, rest)| rest);
    rest.split_once('"').map_or("", |(value, _)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_types_and_other_routes_do_not_count() {
        let text = r#"# TYPE phalanx_commands_total counter
phalanx_commands_total{aggregate_type="account",outcome="accepted"} 7
phalanx_commands_total{aggregate_type="account",outcome="rejected"} 2
phalanx_commands_total{aggregate_type="_claim",outcome="rejected"} 100
phalanx_http_request_duration_seconds_bucket{route="/v1/aggregates/{type}/{id}/commands/{command}",le="0.5"} 3
phalanx_http_request_duration_seconds_bucket{route="/v1/aggregates/{type}/{id}/commands/{command}",le="+Inf"} 4
phalanx_http_request_duration_seconds_bucket{route="/metrics",le="+Inf"} 50
phalanx_projection_lag_seconds{projection="accounts"} 1.5
phalanx_projection_lag_seconds{projection="orders"} 0
"#;
        let expected = NodeActivity {
            node: 2,
            commands: 9,
            rejections: 2,
            requests: 4,
            latency: vec![LatencyBucket {
                seconds: 0.5,
                requests: 3,
            }],
            view_lag_seconds: 1.5,
        };
        assert_eq!(parse(2, text), expected);
    }
}
