//! A function that throws, exceeds a limit or returns something invalid fails only its command.

use serde_json::json;

use super::{Modules as _, command, fixture, place, text, two_shards};
use crate::cases::{Fixture, problem_fault};

/// Each command of `faults.js`, whether its error names the `// line:` marker's line, and the expected text.
const FAULTS: [(&str, bool, &str); 35] = [
    ("Throw", true, "RangeError: out of seats"),
    ("Dereference", true, "TypeError"),
    ("Loop", true, "cpu_limit_ms"),
    ("CatchAndLoop", false, "cpu_limit_ms"),
    ("Sort", false, "cpu_limit_ms"),
    ("Backtrack", false, "cpu_limit_ms"),
    ("Allocate", true, "heap_bytes"),
    ("Hoard", false, "heap_bytes"),
    ("Recurse", true, "stack"),
    ("EvolveNow", true, "the current time"),
    ("EvolveNewDate", true, "the current time"),
    ("Random", true, "Math.random()"),
    ("Mutate", true, "frozen"),
    ("Nothing", false, "`decide` of faulty.Nothing"),
    ("Promise", false, "Promise"),
    ("UnknownEvent", false, "Unheard"),
    ("UnknownKey", false, "payload"),
    ("EventViolation", false, "/size"),
    ("UnknownRejection", false, "unheard"),
    ("RejectionViolation", false, "/size"),
    ("EventNaN", false, "NaN"),
    ("EventUnsafe", false, "9007199254740992"),
    ("EvolveThrow", true, "no next state"),
    ("EvolveNothing", false, "`evolve` of faulty.EvolveNothing"),
    ("StateMap", false, "Map"),
    ("StateDate", false, "Date"),
    ("StateUnsafe", false, "/count"),
    ("EffectsThrow", true, "no effects"),
    ("UnknownEffect", false, "an effect must be"),
    ("UnknownTarget", false, "unheard"),
    ("InvalidTargetId", false, "the id of"),
    ("UnknownCommand", false, "Unheard"),
    ("InvalidBody", false, "/amount_cents"),
    ("UnknownReply", false, "Unheard"),
    ("InvalidTime", false, "`at`"),
];

#[test]
fn each_failure_names_its_cause_and_leaves_the_state_intact() {
    let site = Fixture::with(|setup| {
        (two_shards(setup).set("MODULES__CPU_LIMIT_MS", 100)).set("MODULES__HEAP_BYTES", 16 << 20)
    });
    site.deploy("faults", &fixture("faults"));
    site.run("faulty/a", "Count", json!({}));
    let mut failures = Vec::new();
    for (index, (name, has_line, words)) in FAULTS.into_iter().enumerate() {
        // The next command can reuse this idempotency key, because a failure stores nothing.
        let answer = site.answer(&command("faulty/a", name, json!({})).key(name));
        let body = answer.json();
        let location = if has_line {
            place("faults", name)
        } else {
            String::new()
        };
        let is_expected = answer.status == 500
            && problem_fault(&answer, "module-failed").is_none()
            && (&body["outcome"], &body["retryable"]) == (&json!("not_applied"), &json!(false))
            && [words, &location]
                .iter()
                .all(|it| text(&body["detail"]).contains(it));
        if !is_expected {
            failures.push(format!("{name} lacks {location} {words:?}: {body}"));
        }
        let count = index + 2;
        let next = site
            .answer(&command("faulty/a", "Count?state=true", json!({})).key(name))
            .json();
        if next["sequence_number"] != count
            || next["state"] != json!({"count": count, "log": vec!["counted"; count]})
        {
            failures.push(format!("after {name}: {next}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(site.node.metric("phalanx_quarantines_total"), Some(0.0));
    assert_eq!(site.get("/v1/effects")["effects"], json!([]));
}

#[test]
fn a_standard_schema_validates_and_the_web_apis_that_libraries_expect_are_there() {
    let site = super::serving(&[]);
    let source = super::patched(
        &fixture("script"),
        "const schema = {'~standard': {
          version: 1, vendor: 'test',
          validate: it => URL.canParse(it.url) ? {value: {tries: 1, url: it.url}} : {issues: [{message: 'no URL', path: ['url']}]},
          jsonSchema: {input: () => ({type: 'object', required: ['url']}), output: () => ({type: 'object'})},
        }};
        m.aggregates.script.commands.Visit = {schema, decide(state, body) {
          console.log('only for development');
          const data = {
            ...structuredClone(body), host: new URL(body.url).host, bytes: new TextEncoder().encode('é😀').length,
            hour: new Date(0).getHours(), io: [typeof fetch, typeof process, typeof require, typeof setTimeout].join(),
          };
          return [{type: 'Stored', data}];
        }};",
    );
    site.deploy("script", &source);
    let refused = site.answer(&command("script/a", "Visit", json!({"url": "none"})));
    crate::cases::assert_problem(&refused, 400, "malformed-body");
    assert_eq!(refused.json()["pointer"], "/url");
    site.run(
        "script/a",
        "Visit",
        json!({"url": "https://example.com:8/a", "unknown": 1}),
    );
    let data = json!({
        "tries": 1, "url": "https://example.com:8/a", "host": "example.com:8", "bytes": 6, "hour": 0,
        "io": "undefined,undefined,undefined,undefined",
    });
    assert_eq!(site.history("script/a")[0]["data"], data);
    assert!(!site.node.log().contains("only for development"));
}
