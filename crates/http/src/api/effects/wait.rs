//! `?wait=` on a command, which adds `settled` and `outcome` to the reply.

use phalanx_actors::request::Accepted;
use phalanx_cluster::effects::client::EffectsClient;
use phalanx_cluster::effects::outcome::{self, SagaOutcome, Settlement};
use serde::Serialize;
use tokio::time::Instant;

use super::client;
use crate::api::app::App;

#[derive(Serialize)]
struct Members<'a> {
    settled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<Outcome<'a>>,
}

#[derive(Serialize)]
struct Outcome<'a> {
    sequence_number: u64,
    events: Vec<Event<'a>>,
    rejections: &'a [String],
    after: String,
}

#[derive(Serialize)]
struct Event<'a> {
    r#type: &'a str,
}

/// Waits until a stored command's effects finish. Returns `Unsettled` at `deadline` or on shutdown.
pub(crate) async fn until(app: &App, accepted: &Accepted, deadline: Instant) -> Settlement {
    let client = EffectsClient {
        within: deadline.saturating_duration_since(Instant::now()),
        ..client(app)
    };
    let mut stop_signal = app.stop_signal.subscribe();
    tokio::select! {
        settlement = outcome::settlement(client, accepted) => settlement,
        _ = stop_signal.wait_for(|over| *over) => Settlement::Unsettled,
    }
}

/// Adds `settled` and `outcome` to a reply's JSON body.
pub(crate) fn added_to(body: &[u8], settlement: &Settlement) -> Vec<u8> {
    let members = match settlement {
        Settlement::Unsettled => Members {
            settled: false,
            outcome: None,
        },
        Settlement::Settled(outcome) => Members {
            settled: true,
            outcome: outcome.as_ref().map(show),
        },
    };
    // Serializing strings and numbers cannot fail.
    let members = serde_json::to_vec(&members).unwrap_or_default();
    let members = members.strip_prefix(b"{").unwrap_or_default();
    [body.strip_suffix(b"}").unwrap_or(body), b",", members].concat()
}

fn show(outcome: &SagaOutcome) -> Outcome<'_> {
    let names = outcome.events.values().flatten();
    let positions = outcome.positions.iter();
    let positions = positions.map(|(shard, number)| format!("{shard}:{number}"));
    Outcome {
        sequence_number: outcome.sequence_number,
        events: names.map(|name| Event { r#type: name }).collect(),
        rejections: &outcome.rejections,
        after: positions.collect::<Vec<_>>().join(","),
    }
}
