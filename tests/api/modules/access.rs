//! Who may deploy, and how roles apply to a module's types.

use harness::http::Request;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::{
    Modules as _, SOON, activate, command, each, fixture, post, put, serving, tally, two_shards,
};
use crate::cases::{self, Fixture, assert_problem, case};

/// Each principal has one role, and its name as its token.
const CALLERS: [(&str, &str); 5] = [
    ("root", r#""*""#),
    ("ops", r#""operate""#),
    ("payer", r#""transaction:Give?from=p!{subject}""#),
    ("deployer", r#""deploy:tally""#),
    (
        "ada",
        r#""command:tally/{subject}/Add", "command:script/*/Inspect", "view:tally_totals?id={subject}""#,
    ),
];

pub(super) fn policy() -> String {
    policy_of(&CALLERS)
}

/// `callers` are names, each with its permissions.
pub(crate) fn policy_of(callers: &[(&str, &str)]) -> String {
    let blocks = callers.iter().map(|(name, allow)| {
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let hash: String = digest.as_ref().iter().map(|b| format!("{b:02x}")).collect();
        format!(
            "[roles.{name}]\nallow = [{allow}]\n[[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"{name}\"]\n"
        )
    });
    blocks.collect()
}

pub(crate) fn by(principal: &str, request: Request) -> Request {
    request.bearer(principal)
}

/// One deployment of these fixtures.
fn together(query: &str, names: &[&str]) -> Request {
    let modules: Value = names.iter().map(|name| (*name, fixture(name))).collect();
    post(&format!("/v1/modules{query}"), json!({"modules": modules}))
}

#[test]
fn deploying_needs_its_permission_and_is_audited_and_roles_cover_types_that_come_later() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, policy()).unwrap();
    let site = Fixture::with(|setup| two_shards(setup).set("AUTH__POLICY_FILE", file.display()));
    let deploy = || put("tally", fixture("tally"));
    let source = || Request::get("/v1/modules/tally/versions/1");
    let add = |id: &str| command(&format!("tally/{id}"), "Add", json!({"amount": 1}));
    let forbidden = |what, principal, request| case(what, by(principal, request), 403, "forbidden");
    let allowed = |what, principal, request, status| case(what, by(principal, request), status, "");
    cases::run(
        &site.node,
        &[
            case("no token", deploy(), 401, "unauthenticated"),
            case(
                "the list without a token",
                Request::get("/v1/modules"),
                401,
                "unauthenticated",
            ),
            forbidden("an operator", "ops", deploy()),
            forbidden(
                "a dry run",
                "ada",
                put("tally?dry_run=true", fixture("tally")),
            ),
            forbidden(
                "another module",
                "deployer",
                put("script", fixture("script")),
            ),
            case(
                "several without a token",
                together("", &["tally"]),
                401,
                "unauthenticated",
            ),
            forbidden("several by an operator", "ops", together("", &["tally"])),
            forbidden(
                "its own and another",
                "deployer",
                together("", &["script", "tally"]),
            ),
            forbidden(
                "a dry run of those",
                "deployer",
                together("?dry_run=true", &["script", "tally"]),
            ),
            forbidden(
                "another after its own",
                "deployer",
                post(
                    "/v1/modules",
                    json!({"modules": {"tally": fixture("tally"), "z": ""}}),
                ),
            ),
            allowed("its module", "deployer", deploy(), 201),
            allowed(
                "a second version",
                "deployer",
                put("tally", tally("tally", "")),
                201,
            ),
            forbidden("a rollback", "ops", activate("tally", 1)),
            allowed("its rollback", "deployer", activate("tally", 1), 200),
            allowed("only its own", "deployer", together("", &["tally"]), 200),
            forbidden("the source", "ada", source()),
            forbidden("the logs", "ops", Request::get("/v1/modules/tally/logs")),
            forbidden(
                "other logs",
                "deployer",
                Request::get("/v1/modules/script/logs"),
            ),
            allowed(
                "its logs",
                "deployer",
                Request::get("/v1/modules/tally/logs"),
                200,
            ),
            allowed("its source", "deployer", source(), 200),
            allowed("everything", "root", put("script", fixture("script")), 201),
            forbidden(
                "another source",
                "deployer",
                Request::get("/v1/modules/script/versions/1"),
            ),
            forbidden("a deployer's command", "deployer", add("ada")),
            allowed("her own tally", "ada", add("ada"), 201),
            forbidden("another tally", "ada", add("bob")),
            forbidden(
                "another command",
                "ada",
                command("tally/ada", "Remind", json!({})),
            ),
            forbidden(
                "her history",
                "ada",
                Request::get("/v1/aggregates/tally/ada/events"),
            ),
        ],
    );
    assert_eq!(
        site.send(&by("ops", deploy())).json()["permission"],
        "deploy:tally"
    );

    for id in ["ada", "bob"] {
        let position = site.ok(&by("root", add(id)))["position"].take();
        let target = format!(
            "/v1/views/tally_totals?after={}&wait=9s",
            super::text(&position)
        );
        let page = site.ok(&by("ada", Request::get(&target)));
        assert_eq!(each(&page["rows"], "id"), json!(["ada"]));
    }
    let inspect =
        command("script/a", "Inspect", json!({})).header("Prefer", "return=representation");
    assert_eq!(
        site.ok(&by("ada", inspect))["events"][0]["data"]["principal"],
        "ada"
    );

    let expected = [
        json!(["deployer", "PUT", "/v1/modules/tally", 201]),
        json!(["deployer", "POST", "/v1/modules/tally/activate", 200]),
        json!(["deployer", "POST", "/v1/modules", 200]),
        json!(["root", "PUT", "/v1/modules/script", 201]),
    ];
    let mut recorded: Vec<Value> = Vec::new();
    let found = wait::poll(SOON, || {
        let page = site.ok(&by("ops", Request::get("/v1/audit?limit=1000")));
        let summary = |it: &Value| json!([it["principal"], it["method"], it["path"], it["status"]]);
        recorded = page["entries"].as_array()?.iter().map(summary).collect();
        expected
            .iter()
            .all(|it| recorded.contains(it))
            .then_some(())
    });
    assert!(found.is_some(), "{recorded:?}");
}

#[test]
fn a_node_that_allows_no_deployment_runs_what_is_deployed() {
    let mut site = serving(&["tally"]);
    site.deploy("tally", &tally("tally", ""));
    site.setup = site.setup.clone().set("MODULES__ALLOW_DEPLOY", false);
    site.stop_and_restart();
    let requests = [
        put("script", fixture("script")),
        put("script?dry_run=true", fixture("script")),
        put("tally", fixture("tally")),
        activate("tally", 1),
        together("", &["script", "tally"]),
    ];
    for request in requests {
        let refused = site.answer(&request);
        assert_problem(&refused, 403, "*");
        assert!(
            refused.text().contains("allow_deploy"),
            "{}",
            refused.text()
        );
    }
    site.add("tally/a", 1);
    assert_eq!(site.get("/v1/modules/tally")["version"], 2);
}

#[test]
fn a_row_filter_holds_for_a_view_on_demand() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, policy()).unwrap();
    let site = Fixture::with(|setup| two_shards(setup).set("AUTH__POLICY_FILE", file.display()));
    site.ok(&by(
        "root",
        put("tally", tally("tally", "view.onDemand = true;")),
    ));
    let [ada, bob] = ["ada", "bob"].map(|id| {
        let add = command(&format!("tally/{id}"), "Add", json!({"amount": 1}));
        let reply = site.ok(&by("root", add));
        let position = super::text(&reply["position"]);
        format!("/v1/views/tally_totals/{id}?after={position}&wait=9s")
    });
    let read = |principal, target: &str| site.answer(&by(principal, Request::get(target))).status;
    assert_eq!(
        [read("root", &bob), read("ada", &ada), read("ada", &bob)],
        [200, 200, 404]
    );
}
