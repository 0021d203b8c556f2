//! What the teams do to their modules.

use harness::http::Request;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use serde_json::json;

use super::lies::{lie, trespass};
use super::model::{Contract, Export, Misuse, Part, Verdict, Version};
use super::run::{Counted, Run};

/// It gets the team that acts.
type Operation = fn(&mut Run, usize);

/// A seed runs all of these, in its own order.
pub(super) const OPERATIONS: [Operation; 12] = [
    change, change, announce, announce, import, roll_back, roll_back, hold, misuse, trespass, lie,
    lie,
];

/// One team deploys while the owner of its imports is absent. That owner may change its mind before it arrives.
pub(super) fn open(run: &mut Run) {
    let first: usize = run.rng.random_range(0..2);
    let second = 1 - first;
    run.is_held = true;
    let contract = run.contract(second, None);
    assert!(
        import_from(run, first, contract),
        "an importer needs no owner"
    );
    if !run.teams[first].version.imports.is_empty() {
        run.wait_as_operator("the absent owner", "/v1/doctor", |it| {
            it.to_string().contains("import-unmet")
        });
    }
    if run.rng.random_bool(0.5) {
        announce(run, second);
    }
    if !run.teams[second].is_present() {
        let version = run.teams[second].version.clone();
        assert!(run.deploy(second, version), "the owner keeps its contract");
    }
    run.is_held = false;
    for team in 0..2 {
        let body = json!({"note": run.teams[team].secret()});
        let request = run.to_desk(team, "desk", "Keep", &body);
        run.store(team, request);
    }
    run.check();
    let contract = run.contract(first, None);
    import_from(run, second, contract);
}

/// An edit that pays no heed to the other team.
fn change(run: &mut Run, team: usize) {
    let next = run.teams[team].version.edited(&mut run.rng);
    run.deploy(team, next);
}

/// An edit that would break the other team, which therefore first takes the next contract.
fn announce(run: &mut Run, owner: usize) {
    let importer = 1 - owner;
    let (active, other) = (
        run.teams[owner].version.clone(),
        run.teams[importer].version.clone(),
    );
    let edits = Vec::from_iter((0..30).map(|_| active.edited(&mut run.rng)));
    let breach = edits
        .iter()
        .find(|it| active.judge(it, &other, true) >= Verdict::Misfit);
    let next = breach.unwrap_or(&edits[0]);
    if run.deploy(owner, next.clone()) {
        return;
    }
    let mut contract = run.contract(owner, Some(next));
    contract.retain(|part, _| other.imports.contains_key(part) || run.rng.random_bool(0.8));
    if run.teams[owner].is_present() && contract.values().any(|it| it.is_replaced) {
        // The importer first tries to do without the former name.
        let mut hasty = contract.clone();
        hasty.retain(|_, it| !it.is_replaced);
        run.deploy(importer, other.importing(hasty));
    }
    run.deploy(importer, other.importing(contract));
    if run.rng.random_bool(0.15) && run.teams[owner].is_present() {
        roll_back(run, importer);
    }
    if run.deploy(owner, next.clone()) {
        run.count(Counted::AnnouncedChange);
        withdraw(run, owner);
    }
}

/// Tries to stop exporting an event that the other team imports as an announced one.
fn withdraw(run: &mut Run, owner: usize) {
    let mut next = run.teams[owner].version.clone();
    let mut imports = run.teams[1 - owner].version.imports.iter();
    let announced = imports.find(|(_, it)| it.beginning.is_some());
    if let Some((&Part::Event(topic, _), _)) = announced
        && next.exports.remove(&Export::Topic(topic))
    {
        run.deploy(owner, next);
    }
}

/// Draws new imports, from the active contract or from any that the owner has ever handed over.
fn import(run: &mut Run, team: usize) {
    let mut contract = run.contract(1 - team, None);
    if run.rng.random_bool(0.5) {
        contract = run.teams[1 - team]
            .contracts
            .choose(&mut run.rng)
            .unwrap()
            .clone();
    }
    import_from(run, team, contract);
}

fn import_from(run: &mut Run, team: usize, mut contract: Contract) -> bool {
    contract.retain(|_, _| run.rng.random_bool(0.8));
    let next = run.teams[team].version.importing(contract);
    run.deploy(team, next)
}

/// Tries to go back to a few versions with the same events. With other events, the module's own history would decide.
fn roll_back(run: &mut Run, team: usize) {
    let targets = |run: &Run| {
        let (active, mut stored) = (&run.teams[team].version, run.teams[team].stored.clone());
        stored.retain(|(_, it)| it.events == active.events && it != active);
        stored
    };
    for _ in 0..3 {
        if targets(run).is_empty() {
            change(run, team);
        }
    }
    let mut versions = targets(run);
    versions.shuffle(&mut run.rng);
    for (number, version) in versions.into_iter().take(3) {
        if run.activate(team, version, Some(number)) {
            return;
        }
    }
}

/// An announced change while effects with the former bodies are pending.
fn hold(run: &mut Run, owner: usize) {
    set_paused(run, true);
    run.use_everything();
    announce(run, owner);
    set_paused(run, false);
    run.check();
}

fn set_paused(run: &mut Run, is_paused: bool) {
    let action = if is_paused { "pause" } else { "resume" };
    run.steps.push(format!("effects {action}"));
    let request = Request::new("POST", &format!("/v1/effects/{action}"));
    let answer = run.site.send("root", request);
    assert_eq!(answer.status, 200, "{}", answer.text());
    run.is_held = is_paused;
}

/// Deploys modules that reach for what is not theirs.
fn misuse(run: &mut Run, team: usize) {
    let mut misuses = [
        Misuse::UnimportedEvent,
        Misuse::UnimportedState,
        Misuse::UnimportedView,
        Misuse::MadeUpImport,
        Misuse::MadeUpAnnouncement,
        Misuse::TakenType,
        Misuse::ForgedRuntime,
        Misuse::ThrowingViews,
    ];
    misuses.shuffle(&mut run.rng);
    for misuse in misuses.into_iter().take(4) {
        run.count(Counted::Misuse);
        let own = &run.teams[team];
        let version = Version {
            misuse: Some(misuse),
            ..own.version.clone()
        };
        if misuse == Misuse::MadeUpAnnouncement {
            // It may be accepted, but gets no event.
            run.deploy(team, version);
            continue;
        }
        run.steps.push(format!("{} tries {misuse:?}", own.name));
        let query = format!("dry_run={}", misuse == Misuse::ThrowingViews);
        let answer = run.ask(team, own.upload(&version, &query));
        let names_import = answer.text().contains(&format!("{}.", own.other));
        let is_right = match misuse {
            Misuse::UnimportedEvent | Misuse::UnimportedState | Misuse::UnimportedView => {
                matches!(answer.status, 409 | 422) && names_import
            }
            Misuse::ThrowingViews => answer.status == 200,
            _ => answer.status >= 400,
        };
        assert!(is_right, "{misuse:?} gets {}", answer.text());
    }
}
