//! What callers get in place of a failure's text, and how an operator finds that text.

use harness::http::Response;
use harness::sweep::FOREIGN_IN_FAILURE;

use super::*;

struct Site {
    node: Node,
    _provider: Recorder,
    _directory: tempfile::TempDir,
}

impl Site {
    fn with(functions: &[&str]) -> Self {
        let (directory, provider) = (temp_dir(), Recorder::start());
        let setup = configured(
            NodeSetup::new(directory.path()),
            directory.path(),
            &provider,
        );
        let node = setup.start();
        deploy(node.address, MODULE);
        sweep::plant(node.address, functions);
        Self {
            node,
            _provider: provider,
            _directory: directory,
        }
    }

    fn send(&self, role: &str, request: Request) -> Response {
        self.node.send(&by(role, request))
    }

    /// Asserts that the answer has no marker, and that one entry of the module's log has its trace id and `marker`.
    #[track_caller]
    fn assert_only_logged(&self, problem: &Value, marker: &str) {
        assert!(!problem.to_string().contains(marker), "{problem}");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("`phalanx modules logs safe`"), "{problem}");
        let log = self.send("deployer", Request::get("/v1/modules/safe/logs"));
        let entries = log.json()["entries"].as_array().unwrap().clone();
        let trace_id = problem["trace_id"].as_str().unwrap();
        let mut texts = entries.iter().map(|it| it["text"].as_str().unwrap());
        let entry = texts.find(|it| it.contains(trace_id));
        assert!(entry.is_some_and(|it| it.contains(marker)), "{entries:?}");
    }
}

fn inspect(kind: &str, id: &str) -> Request {
    let body = json!({"kind": kind, "id": id});
    Request::post("/v1/transactions/Inspect", body.to_string())
}

#[test]
fn only_an_operator_reads_a_failure_and_only_of_a_type_without_present() {
    let site = Site::with(&["decide", "row", "transaction"]);
    for (kind, tenant, marker) in [
        ("purse", "globex", FOREIGN_IN_FAILURE),
        ("vault", "acme", HIDDEN_IN_FAILURE),
    ] {
        let touch = Request::command(kind, &format!("{tenant}:decide"), "Touch", "{}");
        let row = Request::get(&format!("/v1/views/{kind}_demand/{tenant}:row"));
        let transaction = inspect(kind, &format!("{tenant}:transaction"));
        for (request, code) in [
            (touch, "module-failed"),
            (row, "internal"),
            (transaction, "module-failed"),
        ] {
            for role in ["service", "operator"] {
                let answer = site.send(role, request.clone());
                assert_eq!((answer.status, answer.code().as_str()), (500, code));
                match (role, kind) {
                    ("operator", "purse") => assert!(answer.text().contains(marker)),
                    _ => site.assert_only_logged(&answer.json(), marker),
                }
            }
        }
    }
}

#[test]
fn a_complaint_about_a_built_command_has_its_pointer_and_keyword_but_no_value() {
    let site = Site::with(&["built"]);
    let built = site.send("tenant", inspect("vault", "acme:built"));
    assert_eq!(
        (built.status, built.code().as_str()),
        (400, "malformed-body")
    );
    for words in ["`Note`", "`/text`", "`pattern`"] {
        assert!(built.text().contains(words), "{}", built.text());
    }
    site.assert_only_logged(&built.json(), HIDDEN_IN_FAILURE);

    let own = Request::command("vault", "acme:built", "Note", r#"{"text":"mine"}"#);
    assert!(site.send("tenant", own).text().contains("'mine'"));
}

#[test]
fn a_payer_learns_that_its_effect_is_parked_but_nothing_of_the_payee() {
    let site = Site::with(&["decide"]);
    site.send("tenant", Request::command("payer", "acme:p", "Touch", "{}"));
    let reason = |role: &str, target: &str| {
        wait::until("the effect is parked", SOON, || {
            let page = site.send(role, Request::get(target)).json();
            let mut effects = page["effects"].as_array()?.iter();
            let effect = effects.find(|it| it["target"] == "purse/globex:decide")?;
            effect["reason"].as_str().map(str::to_owned)
        })
    };
    let own = reason("tenant", "/v1/aggregates/payer/acme:p/effects");
    assert!(own.contains("its target cannot take it"), "{own}");
    assert!(!own.contains(FOREIGN_IN_FAILURE), "{own}");
    let whole = reason("operator", "/v1/effects?state=parked");
    assert!(whole.contains(FOREIGN_IN_FAILURE), "{whole}");
}
