//! A deployment says what it does to the callers: through `present`, and through the policy.

use harness::backup::Ran;
use harness::http::{Request, Response};
use harness::node::binary;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cases::Fixture;
use crate::modules::access::{by, policy};
use crate::modules::{
    Modules as _, activate_with_loss, command, patched, put, reasons, serving, text, two_shards,
};

const SALARY: i64 = 73_519;

const STAFF: &str = "export default {api: 3,
    aggregates: {employee: {
        initial: {name: '', salary: 0},
        present: (state, caller) => {
            const {salary, ...rest} = state;
            return caller.roles.includes('payroll') ? state : rest;
        },
        commands: {Hire: {schema: {type: 'object'}, decide: (_, data) => [{type: 'Hired', data}]}},
        events: {Hired: {schema: {type: 'object'}, evolve: (_, data) => ({name: data.name, salary: data.salary})}},
    }},
    views: {people: {from: 'employee', key: 'id', columns: {id: 'text', name: 'text'}}},
};";

const ROLES: &str = "
[roles.colleague]
allow = ['read:employee/*', 'view:people?name={subject}']
[roles.payroll]
allow = ['read:*/{claim:firm}!*']
[roles.feed]
allow = ['events:employee']
";

/// [`STAFF`], patched by `statements`, which can use `e`, the aggregate.
fn staff(statements: &str) -> String {
    patched(
        STAFF,
        &format!(
            "const e = m.aggregates.employee;\n{statements}\nif (e.present) e.presented ??= {{}};"
        ),
    )
}

/// A node with [`ROLES`], on which `root` has hired `acme!ada`.
struct Firm {
    site: Fixture,
    directory: TempDir,
}

impl Firm {
    fn new(statements: &str) -> Self {
        Self::with_roles("", statements)
    }

    fn with_roles(roles: &str, statements: &str) -> Self {
        let directory = harness::temp_dir();
        let file = directory.path().join("policy.toml");
        let overlap = "allow_overlaps = [['{subject}', '{claim:firm}!*']]\n";
        std::fs::write(&file, [overlap, &policy(), ROLES, roles].concat()).unwrap();
        let site = Fixture::with(|it| two_shards(it).set("AUTH__POLICY_FILE", file.display()));
        site.ok(&by("root", put("staff", staff(statements))));
        site.ok(&by("root", hire()));
        Self { site, directory }
    }

    fn deploy(&self, query: &str, statements: &str) -> Response {
        let request = put(&format!("staff?{query}"), staff(statements));
        self.site.answer(&by("root", request))
    }

    /// The warnings of a dry run.
    #[track_caller]
    fn warnings(&self, statements: &str) -> Vec<String> {
        let answer = self.deploy("dry_run=true&refold=true&accept_loss=true", statements);
        assert_eq!(answer.status, 200, "{}", answer.text());
        warnings(&answer.json())
    }

    /// Runs `phalanx deploy`.
    fn deploy_file(&self, flags: &[&str], statements: &str) -> Ran {
        let file = self.directory.path().join("staff.js");
        std::fs::write(&file, staff(statements)).unwrap();
        let mut command = std::process::Command::new(binary());
        command.arg("deploy").arg(file).args(flags);
        command.args(["--url", &format!("http://{}", self.site.node.address)]);
        command.env("PHALANX_TOKEN", "root");
        Ran::of(command)
    }
}

fn hire() -> Request {
    let body = json!({"name": "Ada", "salary": SALARY});
    command("employee/acme!ada", "Hire", body)
}

fn warnings(answer: &Value) -> Vec<String> {
    let all = answer["warnings"].as_array().unwrap();
    all.iter().map(|it| text(it).to_owned()).collect()
}

#[track_caller]
fn assert_only(warnings: &[String], words: &str) {
    assert!(
        matches!(warnings, [only] if only.contains(words)),
        "{warnings:?}"
    );
}

#[test]
fn a_plan_warns_of_the_fields_that_each_role_newly_sees() {
    let firm = Firm::new("");
    let renamed = "e.initial = {name: '', pay: 0};
        e.events.Hired.evolve = (_, data) => ({name: data.name, pay: data.salary});";
    assert_only(
        &firm.warnings(renamed),
        r#"the role "colleague" and the role "payroll" and the role "root" would newly see `/pay` of `employee`, such as in employee/acme!ada"#,
    );
    let ran = firm.deploy_file(&["--refold", "--dry-run"], renamed);
    assert!(ran.err.contains("would newly see `/pay`"), "{ran:?}");
    assert!(!ran.err.contains(&SALARY.to_string()), "{ran:?}");

    let gained = "e.events.Hired.evolve = (_, {name, salary}) => ({name, salary, illness: null});";
    assert_only(&firm.warnings(gained), "would newly see `/illness`");
    let listed = "e.present = ({name}) => ({name});";
    assert_eq!(firm.warnings(&format!("{gained} {listed}")), [""; 0]);

    // The role `payroll` has always seen the salary.
    for condition in [
        "true",
        "principal === id",
        "principal === 'root'",
        "principal !== id",
    ] {
        let opened = format!(
            "e.present = (state, {{principal, id}}) => {condition} ? state : {{name: state.name}};"
        );
        assert_only(
            &firm.warnings(&opened),
            r#"the role "colleague" and the role "root" would newly see `/salary`"#,
        );
    }
}

#[test]
fn a_field_that_was_blanked_counts_without_a_policy_too_and_keys_stay_hidden() {
    let site = serving(&[]);
    let keyed = |value: &str| {
        staff(&format!(
            "e.present = (state) => ({{by: {{[state.name]: [{{salary: {value}}}]}}}});"
        ))
    };
    site.deploy("staff", &keyed("null"));
    site.ok(&hire());
    assert_only(
        &warnings(&site.deploy("staff", &keyed("state.salary"))),
        "a caller would newly see `/by/*/*/salary`",
    );
}

#[test]
fn a_present_that_fails_on_a_stored_state_is_refused_unless_the_loss_is_accepted() {
    let firm = Firm::new("");
    let throws =
        "e.present = (state, {roles}) => roles.includes('colleague') ? state.address.city : null;";
    let refused = firm.deploy("", throws);
    assert_eq!(reasons(&refused), ["replay-diverged"]);
    let ran = firm.deploy_file(&[], throws);
    for words in [
        "employee/acme!ada",
        "the role \"colleague\"",
        "staff.js:14",
        "--accept-loss",
    ] {
        ran.fails(1, words);
    }
    let misfit = "e.presented = {properties: {name: {type: 'integer'}}};";
    assert_eq!(reasons(&firm.deploy("", misfit)), ["replay-diverged"]);

    let needs_claim = "e.present = (_, {roles, claims}) => roles.includes('payroll') ? {name: claims.firm[0]} : {};";
    assert_eq!(firm.warnings(needs_claim), [""; 0]);
    let needs_member = "e.present = (_, {principal}) => ({root: {it: {}}})[principal].it;";
    assert_only(&firm.warnings(needs_member), "depending on the principal");

    let accepted = firm.deploy("accept_loss=true", throws);
    assert_only(&warnings(&accepted.json()), "`present` fails");
    // A failure that the active version shares blocks nothing.
    assert_eq!(firm.warnings(&format!("{throws} // edited")), [""; 0]);
    assert_eq!(firm.deploy("", "e.present = () => null;").status, 201);
    let rolled_back = firm.site.ok(&by("root", activate_with_loss("staff", 2)));
    assert_only(&warnings(&rolled_back), "`present` fails");
}

/// The active `present` uses up its CPU limit for each caller of twelve roles, which outlasts the time for the sample.
#[test]
fn a_present_that_cannot_be_compared_in_time_is_refused() {
    let role = |n| format!("[roles.slow{n}]\nallow = ['read:employee/*']\n");
    let endless = "e.present = (_, {roles}) => { while (/slow/.test(roles)); return {}; };";
    let firm = Firm::with_roles(&String::from_iter((0..12).map(role)), endless);
    let refused = firm.deploy("", "e.present = () => ({});");
    assert_eq!(reasons(&refused), ["protection-removed"]);
    assert!(refused.text().contains("in time"), "{}", refused.text());
}

#[test]
fn a_plan_has_only_the_warnings_that_the_policy_gains() {
    let firm = Firm::new("delete e.present;");
    let dropped = "delete e.present; delete m.views.people.columns.name;";
    let ran = firm.deploy_file(&["--dry-run"], dropped);
    assert!(ran.err.contains("no column `name` of `people`"), "{ran:?}");
    let mut found = firm.warnings(dropped);
    found.retain(|it| it.contains("policy"));
    assert_only(&found, "no column `name` of `people`");

    let raw = r#"`events:employee` gives the role "feed" 403 for the events of `employee`"#;
    let doctor = || firm.site.ok(&by("root", Request::get("/v1/doctor")));
    let is_named = |report: Value| report.to_string().contains("`events:employee` gives");
    assert!(!is_named(doctor()));
    assert_only(&warnings(&firm.deploy("", "").json()), raw);
    assert!(is_named(doctor()));
    assert_eq!(firm.warnings("// edited"), [""; 0]);
}

#[test]
fn only_history_of_the_same_aggregates_spares_events_the_warning() {
    let cases = [
        ("'events:*'", true),
        ("'events:{claim:kind}'", true),
        (
            "'events:employee/{subject}', 'read:employee/*', 'operate'",
            true,
        ),
        ("'events:employee', 'history:employee/{subject}'", true),
        (
            "'events:employee/{subject}~*', 'history:employee/{subject}'",
            true,
        ),
        ("'events:*', 'history:account/*'", true),
        ("'events:account'", false),
        ("'events:*', '*'", false),
        ("'events:*', 'history:employee/*'", false),
        ("'events:employee/{subject}', 'history:*/{subject}'", false),
        (
            "'events:*/{claim:t}!{subject}', 'history:*/{claim:t}!*'",
            false,
        ),
    ];
    let overlaps = "allow_overlaps = [['{subject}', '{subject}~*'], ['{subject}', '{claim:t}!*'], \
        ['{subject}', '{claim:t}!{subject}'], ['{subject}~*', '{claim:t}!*'], ['{subject}~*', '{claim:t}!{subject}']]\n";
    let mut roles = overlaps.to_owned() + &policy();
    for (index, (allow, _)) in cases.iter().enumerate() {
        roles += &format!("[roles.case-{index}-]\nallow = [{allow}]\n");
    }
    let directory = harness::temp_dir();
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, roles).unwrap();
    let site = Fixture::with(|it| it.set("AUTH__POLICY_FILE", file.display()));
    let found = site.ok(&by("root", put("staff", staff(""))))["warnings"].to_string();
    for (index, (allow, warns)) in cases.into_iter().enumerate() {
        assert_eq!(
            found.contains(&format!("case-{index}-")),
            warns,
            "{allow}: {found}"
        );
    }
}

#[test]
fn a_plan_says_when_callers_see_a_column_that_was_hidden() {
    let hidden = "m.views.people.columns.salary = {type: 'integer', hidden: true};";
    let shown = "m.views.people.columns.salary = 'integer';";
    let warnings = Firm::new(hidden).warnings(shown);
    let words = "newly see its hidden column `salary`";
    assert!(warnings.iter().any(|it| it.contains(words)), "{warnings:?}");
}
