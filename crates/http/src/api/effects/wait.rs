//! `?wait=` on a command, which adds `settled` and `outcome` to the reply.

use phalanx_actors::request::Accepted;
use phalanx_answers::sagas::{AddedEvent, SagaOutcome, Waited};
use phalanx_cluster::effects::client::EffectsClient;
use phalanx_cluster::effects::outcome::{self, Settlement};
use tokio::time::Instant;

use super::client;
use crate::api::app::App;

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
    // Serializing strings and numbers cannot fail.
    let members = serde_json::to_vec(&waited(settlement)).unwrap_or_default();
    let members = members.strip_prefix(b"{").unwrap_or_default();
    [body.strip_suffix(b"}").unwrap_or(body), b",", members].concat()
}

pub(crate) fn waited(settlement: &Settlement) -> Waited<'_> {
    match settlement {
        Settlement::Unsettled => Waited {
            settled: false,
            outcome: None,
        },
        Settlement::Settled(outcome) => Waited {
            settled: true,
            outcome: outcome.as_ref().map(show),
        },
    }
}

fn show(outcome: &outcome::SagaOutcome) -> SagaOutcome<'_> {
    let names = outcome.events.values().flatten();
    let positions = outcome.positions.iter();
    let positions = positions.map(|(shard, number)| format!("{shard}:{number}"));
    SagaOutcome {
        sequence_number: outcome.sequence_number,
        events: names
            .map(|name| AddedEvent {
                r#type: name.into(),
            })
            .collect(),
        rejections: outcome.rejections.as_slice().into(),
        after: positions.collect::<Vec<_>>().join(","),
    }
}
