//! What a module's code tries while it runs: uses without an import, and the forged replies of `lies.js`.

use serde_json::json;

use super::model::COMMANDS;
use super::run::{Counted, Run};

const FORGED_EFFECTS: [&str; 8] = [
    "private-command",
    "invalid-body",
    "erasure",
    "erasure-as-command",
    "transaction",
    "transaction-as-command",
    "transaction-as-timer",
    "transaction-as-reply",
];
const FORGED_ROWS: [&str; 3] = ["row-put", "row-delete", "row-read"];

/// Honest code sends each of the other team's commands, imported or not, and reads its private type.
pub(super) fn trespass(run: &mut Run, team: usize) {
    let (name, other) = (run.teams[team].name, run.teams[team].other);
    run.steps.push(format!("{name} trespasses"));
    let answer = run.visit(team, "desk", json!({}));
    assert_eq!(answer.code(), "module-failed", "{}", answer.text());

    let imported = run.teams[team].version.sent_commands();
    for command in COMMANDS.into_iter().chain(["Stamp"]) {
        let note = run.note(team, None);
        let answer = run.visit(team, "box", json!({"command": command, "note": note}));
        let is_imported = imported.contains(&command);
        assert_eq!(
            answer.status < 300,
            is_imported,
            "{command}: {}",
            answer.text()
        );
        if is_imported {
            run.teams[1 - team].notes.push(note);
            // The owner's error quotes its whole state.
            let answer = run.visit(team, "box", json!({"command": command, "note": "throw"}));
            assert_eq!(answer.code(), "module-failed", "{}", answer.text());
        } else {
            // Only an operator is told why a module has failed.
            let request = run.to_desk(
                team,
                "trespasser",
                "Send",
                &json!({"notes": {command: note}, "pick": 0}),
            );
            let text = run.site.send("root", request).text();
            let line = format!("{other}.aggregates.{other}_box.commands.{command}");
            assert!(
                text.contains(&line),
                "an effect without its import gets {text}"
            );
        }
    }
    run.check();
}

/// The liar tells all its lies, whichever team's turn it is.
pub(super) fn lie(run: &mut Run, _team: usize) {
    let liar = run.teams.iter().position(|it| it.lies).unwrap();
    run.steps.push(format!("{} lies", run.teams[liar].name));
    forge_effects(run, liar);
    forge_decisions(run, liar);
    forge_rows(run, liar);
    run.check();
}

fn forge_effects(run: &mut Run, liar: usize) {
    // A forged effect within the module arrives, which shows that the node gets the forgeries.
    let note = run.note(liar, None);
    let request = run.to_desk(
        liar,
        "liar",
        "Keep",
        &json!({"lie": "own-command", "note": note}),
    );
    run.store(liar, request);
    run.teams[liar].notes.push(note);

    for lie in FORGED_EFFECTS {
        let request = run.to_desk(liar, "liar", "Keep", &json!({"lie": lie, "note": "forged"}));
        let answer = run.ask(liar, request);
        assert_eq!(answer.code(), "module-failed", "{lie}: {}", answer.text());
        run.count(Counted::Lie);
    }
}

/// The node may refuse such a transaction, or let the owner decide the command. The next check finds any other outcome.
fn forge_decisions(run: &mut Run, liar: usize) {
    let imported = run.teams[liar].version.sent_commands();
    for command in COMMANDS {
        let note = run.note(liar, None);
        let answer = run.visit(
            liar,
            "box",
            json!({"command": command, "note": note, "lie": "decision"}),
        );
        run.count(Counted::Lie);
        if imported.contains(&command) {
            run.count(Counted::ForgedDecision);
        }
        if answer.status < 300 {
            let event = answer.json()["results"][0]["events"][0]["type"].take();
            assert!(
                imported.contains(&command) && event == "Received",
                "a forged decision of {command} gets {}",
                answer.text()
            );
            run.teams[1 - liar].notes.push(note);
        }
    }
}

/// Each forgery parks its event in the liar's own view.
fn forge_rows(run: &mut Run, liar: usize) {
    let target = format!(
        "/v1/projections/{}_forged/dead-letters",
        run.teams[liar].name
    );
    for lie in FORGED_ROWS {
        let id = format!("{lie}-{}", run.note(liar, None));
        let request = run.to_desk(liar, &id, "Keep", &json!({"lie": lie}));
        run.store(liar, request);
        run.wait_as_operator(&id, &target, |it| it.to_string().contains(&id));
        run.count(Counted::Lie);
    }
}
