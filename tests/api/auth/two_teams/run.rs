//! One seed's node and teams. Everything that a team is told passes the search for the other team's markers here.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;
use std::{fs, thread};

use harness::backup::Ran;
use harness::http::{Request, Response};
use harness::node::binary;
use harness::{report, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::model::{Contract, Export, FIELDS, Verdict, Version};
use crate::auth::{SOON, Secured, block, by, token};

const NAMES: [&str; 2] = ["north", "south"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counted {
    Deployment,
    Rollback,
    /// A deployment or rollback that had to be refused.
    Breach,
    /// A breach that was accepted once the importer had the next contract.
    AnnouncedChange,
    Delivery,
    /// A comparison of an importer's view with all events of a topic.
    HeardTopic,
    Misuse,
    Lie,
    /// A lie about a command that the liar may send.
    ForgedDecision,
}

pub(super) type Tally = BTreeMap<Counted, u64>;

pub(super) struct Team {
    pub(super) name: &'static str,
    pub(super) other: &'static str,
    pub(super) lies: bool,
    /// The active version, or the source that an absent team has yet to deploy.
    pub(super) version: Version,
    /// The deployed versions, with their numbers.
    pub(super) stored: Vec<(u64, Version)>,
    /// All contracts that it has handed over.
    pub(super) contracts: Vec<Contract>,
    /// The note of each event that its box must have.
    pub(super) notes: Vec<String>,
    /// All notes of each topic, in order and each followed by a space.
    pub(super) topics: BTreeMap<&'static str, String>,
    /// The newest note of each field.
    pub(super) fields: BTreeMap<&'static str, String>,
    /// The notes in data that has not been exported since they were written.
    pub(super) markers: BTreeMap<String, Export>,
    /// The query that continues its module's log.
    pub(super) log_query: String,
}

impl Team {
    pub(super) fn is_present(&self) -> bool {
        !self.stored.is_empty()
    }

    /// The marker that no export gives: in its source, its desk's state, and the id of the desk that sends.
    pub(super) fn secret(&self) -> String {
        format!("private-{}-000000", self.name)
    }

    pub(super) fn upload(&self, version: &Version, query: &str) -> Request {
        Request::new("PUT", &format!("/v1/modules/{}?{query}", self.name))
            .header("Content-Type", "text/javascript")
            .body(self.source(version))
    }
}

/// A team is known by its index, so the other one is `1 - team`.
pub(super) struct Run {
    pub(super) site: Secured,
    pub(super) rng: StdRng,
    /// For the traffic, whose amount depends on timing.
    pub(super) traffic_rng: StdRng,
    pub(super) teams: [Team; 2],
    /// Whether effects wait, for an absent owner or because they are paused.
    pub(super) is_held: bool,
    pub(super) note_count: u64,
    /// That of the newest command.
    pub(super) position: String,
    pub(super) steps: Vec<String>,
    pub(super) tally: Tally,
}

fn policy() -> String {
    let mut policy = format!("[roles.admin]\nallow = ['*']\n{}", block("root", "admin"));
    for name in NAMES {
        let mut allow = vec![
            format!("deploy:{name}"),
            format!("command:{name}_box/*/*"),
            format!("command:{name}_desk/*/*"),
            format!("read:{name}_box/*"),
            format!("transaction:{name}_visit"),
        ];
        allow.extend(["shelf", "heard", "seen", "prying"].map(|it| format!("view:{name}_{it}")));
        writeln!(policy, "[roles.{name}]\nallow = {allow:?}").unwrap();
        policy += &block(name, name);
    }
    policy
}

impl Run {
    pub(super) fn start(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let liar: usize = rng.random_range(0..2);
        let teams = [0, 1].map(|team: usize| Team {
            name: NAMES[team],
            other: NAMES[1 - team],
            lies: team == liar,
            version: Version::draw(&mut rng),
            stored: Vec::new(),
            contracts: Vec::new(),
            notes: Vec::new(),
            topics: BTreeMap::new(),
            fields: BTreeMap::new(),
            markers: BTreeMap::new(),
            log_query: String::new(),
        });
        let site = Secured::with_policy(&policy(), |setup| {
            setup
                .set("CLUSTER__SHARDS", 1)
                .set("MODULES__SAMPLES", false)
                .set("MODULES__ENGINES", 1)
        });
        Self {
            site,
            traffic_rng: StdRng::seed_from_u64(rng.random()),
            rng,
            teams,
            is_held: false,
            note_count: 0,
            position: String::new(),
            steps: vec![format!("seed {seed}, in which {} lies", NAMES[liar])],
            tally: Tally::new(),
        }
    }

    pub(super) fn count(&mut self, what: Counted) {
        *self.tally.entry(what).or_default() += 1;
    }

    /// Sends a request with a team's token.
    #[track_caller]
    pub(super) fn ask(&self, team: usize, request: Request) -> Response {
        let response = self.site.send(NAMES[team], request);
        self.assert_no_marker(team, &response.text());
        response
    }

    #[track_caller]
    fn assert_no_marker(&self, team: usize, told: &str) {
        let (name, other) = (NAMES[team], &self.teams[1 - team]);
        let secret = other.secret();
        for marker in other.markers.keys().chain([&secret]) {
            assert!(
                !told.contains(marker.as_str()),
                "{name} has learnt {marker}: {told}"
            );
        }
    }

    /// Deploys new source, and says whether it was accepted.
    pub(super) fn deploy(&mut self, team: usize, version: Version) -> bool {
        self.activate(team, version, None)
    }

    /// Deploys `next`, or rolls back to it if it has a `number`. The answer must agree with the model.
    pub(super) fn activate(&mut self, team: usize, next: Version, number: Option<u64>) -> bool {
        let (name, active) = (NAMES[team], &self.teams[team].version);
        let refolds = next.state != active.state;
        let is_edited = refolds || next.commands != active.commands || next.events != active.events;
        let accepts_loss = self.rng.random_bool(0.75) || is_edited;
        let (own, other) = (&self.teams[team], &self.teams[1 - team].version);
        let mut verdict = active.judge(&next, other, accepts_loss);
        if number.is_none() && active.withdraws_new_event(&next, other) {
            // The source of a stored version is a rollback too.
            let source = own.source(&next);
            let is_stored = own.stored.iter().any(|(_, it)| own.source(it) == source);
            verdict = verdict.max(match is_stored {
                true => Verdict::Either,
                false => Verdict::Refused,
            });
        }
        let may_be_pending = self.is_held || active.stops_sending(&next);
        let query = format!("accept_loss={accepts_loss}&refold={refolds}");
        let (request, action) = match number {
            None => (self.teams[team].upload(&next, &query), "deploys"),
            Some(number) => {
                let target = format!("/v1/modules/{name}/activate?{query}");
                let body = json!({"version": number}).to_string();
                (Request::post(&target, body), "rolls back to")
            }
        };
        self.steps.push(format!(
            "{name} {action} {next:?} with {query}, for which the model says {verdict:?}"
        ));

        let answer = self.under_load(team, &next, request);
        self.steps
            .push(format!("  {} {}", answer.status, answer.code()));
        self.assert_no_marker(team, &answer.text());
        assert!(
            agrees(&answer, verdict, may_be_pending, NAMES[1 - team]),
            "the model says {verdict:?}, and the node {}",
            answer.text()
        );
        if verdict >= Verdict::Misfit {
            self.count(Counted::Breach);
        }
        if answer.status >= 300 {
            return false;
        }

        let deployed = &mut self.teams[team];
        deployed.markers.retain(|_, it| !next.exports.contains(it));
        if number.is_none() {
            let number = answer.json()["version"].as_u64().unwrap();
            deployed.stored.push((number, next.clone()));
        }
        deployed.version = next;
        self.count(number.map_or(Counted::Deployment, |_| Counted::Rollback));
        self.use_everything();
        self.check();
        true
    }

    /// Sends commands of both teams until the deployment has its answer.
    fn under_load(&mut self, team: usize, next: &Version, request: Request) -> Response {
        let mut commands = self.teams.each_ref().map(|it| it.version.sent_commands());
        commands[team].retain(|it| next.sent_commands().contains(it));
        let (mut http, request) = (self.site.node.client(), by(NAMES[team], request));
        let deployment = thread::spawn(move || http.send(&request));
        wait::until("the deployment is answered", SOON, || {
            self.send_load(&commands);
            deployment.is_finished().then_some(())
        });
        deployment.join().unwrap()
    }

    /// Gets the owner's contract, or the one that also fits `next`. It must have what the model's has, and nothing private.
    pub(super) fn contract(&mut self, owner: usize, next: Option<&Version>) -> Contract {
        let team = &self.teams[owner];
        let text = match team.is_present() && next.is_none() {
            true => {
                let target = format!("/v1/modules/{}/contract", team.name);
                self.ask(1 - owner, Request::get(&target)).text()
            }
            false => self.print_contract(team, next),
        };
        self.assert_no_marker(1 - owner, &text);
        let printed: Value = serde_json::from_str(&text).unwrap();
        let items = printed["exports"].as_array();
        let items = items.unwrap_or_else(|| panic!("no contract: {text}"));

        let versions = [&team.version, next.unwrap_or(&team.version)];
        let exported = Vec::from_iter(versions.iter().flat_map(|it| it.contract().into_keys()));
        for item in items {
            let is_exported = exported.iter().any(|part| team.is_item_of(*part, item));
            assert!(is_exported, "a contract has the private {item}");
        }
        for field in FIELDS {
            let is_exported = versions
                .iter()
                .any(|it| it.exports.contains(&Export::Field(field)));
            assert!(
                is_exported || !text.contains(field),
                "a contract has the private field `{field}`: {text}"
            );
        }

        let mut contract = team.version.next_contract(versions[1]);
        for (part, item) in &mut contract {
            let found = items.iter().find(|it| team.is_item_of(*part, it));
            item.printed = found
                .unwrap_or_else(|| panic!("no {part:?} in {text}"))
                .clone();
        }
        self.teams[owner].contracts.push(contract.clone());
        contract
    }

    /// Runs `phalanx modules contract`, on the team's source if it is absent.
    fn print_contract(&self, team: &Team, next: Option<&Version>) -> String {
        let write = |stem: &str, version: &Version| {
            let file = self.site.policy.with_file_name(format!("{stem}.js"));
            fs::write(&file, team.source(version)).unwrap();
            file
        };
        let mut command = Command::new(binary());
        command.args(["modules", "contract"]);
        match team.is_present() {
            true => command.arg(team.name),
            false => command.arg(write(team.name, &team.version)),
        };
        if let Some(next) = next {
            command.arg("--next").arg(write("next", next));
        }
        command
            .args(["--json", "--url"])
            .arg(format!("http://{}", self.site.node.address))
            .env("PHALANX_TOKEN", token(team.name));
        Ran::of(command).ok()
    }
}

/// Whether the verdict allows this answer. The model does not follow pending effects, so they may refuse any deployment
/// that meets them. If one that breaks them is accepted, they never arrive, and a later check fails.
fn agrees(answer: &Response, verdict: Verdict, may_be_pending: bool, other: &str) -> bool {
    let (body, text) = (answer.json(), answer.text());
    let reasons = body["reasons"].as_array().cloned().unwrap_or_default();
    let is_pending =
        !reasons.is_empty() && reasons.iter().all(|it| it["code"] == "pending-command");
    let is_in_use = reasons.iter().any(|it| it["code"] == "in-use") && text.contains(other);
    match verdict {
        _ if is_pending => may_be_pending,
        Verdict::Accepted => matches!(answer.status, 200 | 201),
        Verdict::Either => matches!(answer.status, 200 | 201 | 422) || is_in_use,
        Verdict::Misfit => is_in_use && text.contains("/value"),
        Verdict::Refused => is_in_use,
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if thread::panicking() {
            report(&format!("The steps of {}", self.steps.join("\n")));
        }
    }
}
