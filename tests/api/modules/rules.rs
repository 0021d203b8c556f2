//! The modules of `docs/rules.md` keep their rules under contention.

use std::thread;

use harness::http::{Request, Response};
use serde_json::{Value, json};

use super::{Modules as _, assert_refused, command, each, post, serving};
use crate::cases::Fixture;

const PAGE: &str = include_str!("../../../docs/rules.md");
const CLIENTS: usize = 12;

/// `None` skips the test.
fn module(name: &str) -> Option<String> {
    let (_, rest) = PAGE
        .split_once(&format!("// src/{name}.ts\n"))
        .expect("a module");
    harness::sdk::bundled("rules.md", rest.split_once("```").expect("its end").0)
}

/// A single-shard node that runs the page's module `name`.
fn running(name: &str) -> Option<Fixture> {
    let source = module(name)?;
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    assert_eq!(site.deploy(name, &source)["warnings"], json!([]));
    Some(site)
}

/// Spreads requests over concurrent clients, and counts the successes. The rest must be rejections.
fn contend(site: &Fixture, requests: &[Request]) -> usize {
    let answers: Vec<Response> = thread::scope(|scope| {
        let mut clients = Vec::new();
        for first in 0..CLIENTS {
            let mut http = site.node.client();
            let own = requests.iter().skip(first).step_by(CLIENTS);
            clients.push(scope.spawn(move || own.map(|it| http.send(it)).collect::<Vec<_>>()));
        }
        clients
            .into_iter()
            .flat_map(|it| it.join().expect("a client ends"))
            .collect()
    });
    for answer in &answers {
        assert!(matches!(answer.status, 200 | 422), "{}", answer.text());
    }
    answers.iter().filter(|it| it.status == 200).count()
}

fn school(name: &str, course: &str, student: &str) -> Request {
    let body = json!({"course": course, "student": student});
    post(&format!("/v1/transactions/{name}"), body)
}

#[test]
fn no_course_and_no_student_exceeds_its_limit() {
    let Some(site) = running("school") else {
        return;
    };
    let courses = ["a", "b", "c", "d", "e", "f"];
    site.run("course/small", "Offer", json!({"seats": 5}));
    for course in courses {
        site.run(&format!("course/{course}"), "Offer", json!({"seats": 24}));
    }
    for round in 0..2 {
        let all = |name: &str, courses: &[&str]| {
            let mut requests = Vec::new();
            for student in 0..24 {
                for course in courses {
                    let key = format!("{name}-{course}-{round}");
                    requests.push(school(name, course, &format!("s{student}")).key(&key));
                }
            }
            contend(&site, &requests)
        };
        assert_eq!(all("Enrol", &["small"]), 5);
        let shrink = command("course/small", "Offer", json!({"seats": 4}));
        assert_refused(
            &site.answer(&shrink),
            422,
            "command-rejected",
            "seats-in-use",
        );
        // Rejections by the full course did not count against any student's limit.
        assert_eq!(all("Enrol", &courses), 24 * 2 - 5);
        assert_eq!(all("Unenrol", &["small"]), 5);
        assert_eq!(all("Unenrol", &courses), 24 * 2 - 5);
    }
    assert_eq!(
        site.answer(&command("course/small", "FreeSeat", json!({})))
            .status,
        404
    );
}

#[test]
fn invoice_numbers_have_no_gaps_despite_rejections_duplicates_and_a_crash() {
    let Some(mut site) = running("billing") else {
        return;
    };
    let mut requests = Vec::new();
    for n in 0..60 {
        if n % 3 != 0 {
            site.run(&format!("invoice/i{n}"), "Draft", json!({"cents": 1}));
        }
        for attempt in 0..2 {
            let body = json!({"series": "sales", "invoice": format!("i{n}")});
            let key = format!("{n}-{attempt}");
            requests.push(post("/v1/transactions/IssueInvoice", body).key(&key));
        }
    }
    assert_eq!(contend(&site, &requests[..60]), 20);
    site.kill_and_restart();
    assert_eq!(contend(&site, &requests), 40);

    let assigned = each(&site.history("series/sales"), "data");
    assert_eq!(each(&assigned, "number"), (1..=40).collect::<Value>());
    for data in assigned.as_array().unwrap() {
        let history = site.history(&format!("invoice/{}", data["invoice"].as_str().unwrap()));
        assert_eq!(each(&history, "data"), json!([{"cents": 1}, data]));
    }
}

#[test]
fn with_several_shards_the_deployment_warns_and_the_ids_need_a_partition() {
    let Some(source) = module("school") else {
        return;
    };
    let site = serving(&[]);
    for target in ["school?dry_run=true", "school"] {
        let warnings = site.deploy(target, &source)["warnings"].to_string();
        for words in ["2 shards", "`Enrol`", "`Unenrol`", "partition"] {
            assert!(warnings.contains(words), "{warnings}");
        }
    }
    let other = site.deploy("other", "export default {api: 3}");
    assert_eq!(other["warnings"], json!([]));

    let refused = site.answer(&school("Enrol", "pottery", "ada"));
    for way_out in ["`!`", "saga", "restore --shards 1"] {
        assert_refused(&refused, 400, "cross-partition", way_out);
    }
    site.run("course/north!pottery", "Offer", json!({"seats": 1}));
    site.ok(&school("Enrol", "north!pottery", "north!ada"));
}
