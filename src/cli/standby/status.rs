//! Renders the answer of `GET /v1/standby` as text.

use phalanx_answers::standby::{Registered, StandbyState, SwitchFinding, SwitchStatus};

use crate::cli::output::printable;
use crate::cli::table::{table, variant_name};

/// A standby counts as failing if it has not reported for longer than this. The source's metrics
/// use the same limit.
const MAX_SILENCE_S: f64 = 300.0;

/// Whether this cluster is a failing standby, or has a failing standby.
pub(super) fn is_failing(status: &SwitchStatus) -> bool {
    let fails = |standby: &Registered| {
        Some(standby.timeline) != status.successor
            && (standby.state == StandbyState::Failing || standby.silent_seconds > MAX_SILENCE_S)
    };
    status.state == StandbyState::Failing || status.standbys.iter().any(fails)
}

pub(super) fn describe(status: &SwitchStatus) -> String {
    let mut text = match status.state {
        StandbyState::Off => format!("not a standby: timeline {}\n", status.timeline),
        StandbyState::Promoted if status.drill => {
            format!("promoted for a drill: timeline {}\n", status.timeline)
        }
        StandbyState::Promoted => format!("promoted: timeline {}\n", status.timeline),
        state => format!(
            "{}: timeline {}, source timeline {}, lag {}\n",
            variant_name(state),
            status.timeline,
            status
                .source_timeline
                .map_or("unknown".to_owned(), |it| it.to_string()),
            seconds(status.lag_seconds)
        ),
    };
    text += &lines("cause", status.cause.as_slice());
    text += &lines("not ready for a switch", &status.blockers);
    text += &findings("", &status.findings);
    text += &lines("left out", &status.left_out);
    if status.retired {
        text += "this cluster is sealed for good, because a standby has taken over\n";
    } else if let Some(seal) = status.seal {
        text += &format!(
            "this cluster is sealed (seal {seal}): it serves no clients, so that a standby can take \
            over\n"
        );
    }
    if let Some(timeline) = status.successor {
        text += &format!("its successor is timeline {timeline}\n");
    }
    if !status.standbys.is_empty() {
        text.push('\n');
        let header = ["STANDBY", "TIMELINE", "STATE", "LAG", "SILENT FOR", "CAUSE"];
        table(
            &mut text,
            &header,
            status.standbys.iter().map(row).collect(),
        );
        for standby in &status.standbys {
            text += &findings(&format!("{}: ", standby.name), &standby.findings);
        }
    }
    text
}

pub(super) fn describe_promotion(status: &SwitchStatus, is_repeat: bool) -> String {
    let mut text = describe(status);
    let until = status
        .complete_until
        .map(|time| format!("at least {time:.0}"));
    let until = until
        .as_deref()
        .unwrap_or("the last backup that was copied");
    if status.drill {
        text += &format!(
            "This cluster has the source's data up to {until}. The source is left alone, and no longer has this \
             standby.\n\
             Commands and reads need the header `Phalanx-Drill: true`, which --in-drill sends, and /readyz stays \
             503. No backup is written. Effects, subscriptions and sources are paused.\n\
             Next: after the drill, stop all its nodes and delete their data directories and their views in \
             PostgreSQL, because no purge reaches them. Then start them again as a standby.\n"
        );
        return text;
    }
    if !status.source_lost {
        text += "The new backup restores no time before the switch. Keep the old backup for as long as you may need \
            one, and then delete it, because no purge reaches it.\n";
        return text;
    }
    text += &format!(
        "This cluster has the source's data up to {until}. If aggregates were erased on the source after that, \
         erase them here too.\n"
    );
    if is_repeat {
        text += "This cluster was already promoted, so nothing has changed. Resume effects, subscriptions and \
            sources if you have not done so.\n";
    } else {
        text += "A source that is silent may still run. Keep it stopped, or keep clients away from it.\n";
        text += "The promotion has paused effects and subscriptions, because the source cluster may have made \
            deliveries that its backup does not record.\nNext: check what that cluster has already sent, then run \
            `phalanx effects resume` and `phalanx subscriptions resume NAME`. Any `[sources]` are paused too: run \
            `phalanx sources resume NAME`.\n";
    }
    text
}

fn row(standby: &Registered) -> Vec<String> {
    vec![
        standby.name.clone(),
        standby.timeline.to_string(),
        variant_name(standby.state),
        seconds(standby.lag_seconds),
        seconds(Some(standby.silent_seconds)),
        standby.cause.clone().unwrap_or_default(),
    ]
}

pub(super) fn findings(prefix: &str, findings: &[SwitchFinding]) -> String {
    let line = |it: &SwitchFinding| {
        let kind = variant_name(it.kind);
        let text = format!("{prefix}{kind} `{}`: {}", it.code, it.detail);
        format!("{}\n", printable(&text))
    };
    findings.iter().map(line).collect()
}

pub(super) fn lines(label: &str, items: &[String]) -> String {
    let line = |item: &String| format!("{label}: {}\n", printable(item));
    items.iter().map(line).collect()
}

fn seconds(value: Option<f64>) -> String {
    value.map_or("unknown".to_owned(), |value| format!("{value:.1} s"))
}
