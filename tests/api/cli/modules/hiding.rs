//! The recipes of the manual's page on hiding columns and secrets.

use harness::erasure::places;
use harness::http::{Request, Response};
use serde_json::{Value, json};

use super::libraries;
use crate::cases::Fixture;

const PAGE: &str = include_str!("../../../../docs/security/hiding.md");

/// The page's code blocks in `language`.
fn examples(language: &str) -> Vec<&'static str> {
    let fence = format!("```{language}\n");
    let blocks = PAGE.split(&fence).skip(1);
    blocks.map(|it| it.split_once("```").unwrap().0).collect()
}

fn sha256(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().map(|b| format!("{b:02x}")).collect()
}

#[track_caller]
fn ok(response: Response) -> Value {
    assert!(response.status < 300, "{}", response.text());
    response.json()
}

#[test]
fn only_the_payroll_and_its_owner_see_a_salary() {
    let Some(module) = harness::sdk::bundled("docs/security/hiding.md", examples("ts")[0]) else {
        return;
    };
    let mut policy = format!("{}[roles.admin]\nallow = ['*']\n", examples("toml")[0]);
    for (name, role) in [("root", "admin"), ("ada", "colleague"), ("pat", "payroll")] {
        let hash = sha256(name);
        policy += &format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\n");
    }
    let directory = harness::temp_dir();
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, policy).unwrap();
    let site = Fixture::with(|setup| setup.set("AUTH__POLICY_FILE", file.display()));
    let send = |name: &str, request: Request| (site.node).send(&request.bearer(name));
    let deployment = Request::new("PUT", "/v1/modules/staff")
        .header("Content-Type", "text/javascript")
        .body(module);
    assert_eq!(ok(send("root", deployment))["warnings"], json!([]));
    for (id, salary) in [("ada", 1), ("bob", 2)] {
        let body = json!({"name": id, "salary": salary}).to_string();
        let hire = Request::command("employee", id, "Hire", body);
        let position = ok(send("pat", hire))["position"].take();
        for view in ["staff", "salaries"] {
            let target = format!(
                "/v1/views/{view}?wait=9s&after={}",
                position.as_str().unwrap()
            );
            ok(send("root", Request::get(&target)));
        }
    }
    let query = |name: &str, view: &str| send(name, Request::get(&format!("/v1/views/{view}")));
    let [ada, bob] = [("ada", 1), ("bob", 2)]
        .map(|(id, salary)| json!({"id": id, "name": id, "salary": salary}));
    assert_eq!(ok(query("pat", "salaries"))["rows"], json!([ada, bob]));
    assert_eq!(ok(query("ada", "salaries"))["rows"], json!([ada]));
    assert_eq!(
        ok(query("ada", "staff"))["rows"],
        json!([{"id": "ada", "name": "ada"}, {"id": "bob", "name": "bob"}])
    );
    for view in ["staff?salary=2", "staff?sort=salary"] {
        assert_eq!(query("ada", view).status, 400, "{view}");
    }
}

#[test]
fn a_voucher_needs_its_code_which_no_file_holds() {
    let Some(project) = libraries::project_with_sdk("docs/security/hiding.md") else {
        return;
    };
    let site = Fixture::new();
    project.write("src/vouchers.ts", examples("ts")[1]);
    project.run(&site, "deploy src/vouchers.ts").ok();
    let send = |command: &str, body: Value| {
        (site.node).send(&Request::command("voucher", "v", command, body.to_string()))
    };
    let code = "q7Zp0vXk3LmN8sRt5WyB2c";
    let hash = sha256(code);
    ok(send("Issue", json!({"hash": hash})));
    assert_eq!(
        send("Redeem", json!({"code": hash})).json()["rejection"],
        "wrong-code"
    );
    let redeemed = ok(send("Redeem?state=true", json!({"code": code})));
    assert_eq!(redeemed["state"], json!({"open": false}));
    assert_eq!(
        send("Redeem", json!({"code": code})).json()["rejection"],
        "wrong-code"
    );
    assert!(!places(site.directory(), &hash).is_empty());
    assert!(places(site.directory(), code).is_empty());
}
