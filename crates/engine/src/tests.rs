//! What a module's code can and cannot do, in engines that are threads.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{Call, Engines, Host, Limits, Program};

fn engines(is_development: bool) -> Engines {
    let limits = Limits {
        cpu: Duration::from_secs(1),
        heap_bytes: 32 << 20,
        max_state_bytes: 4 << 20,
        is_development,
    };
    Engines::new(Host::Threads, 1, limits)
}

/// A module whose only command stores the value of an expression, which stands in line 3.
fn module(expression: &str) -> Program {
    let source = format!(
        "let calls = 0;\nconst value = (context) =>\n{expression};\n\
         export default {{api: 1, aggregates: {{t: {{\
         commands: {{Do: {{decide: (s, b, c) => [{{type: 'Done', data: {{value: value(c)}}}}]}}}},\
         events: {{Done: {{evolve: (state) => state}}}}}}}}}};"
    );
    Program::new(1, "m", source.into()).of_first_runtime()
}

fn decide(engines: &Engines, program: &Program) -> Result<Value, String> {
    let input = json!({"op": "decide", "type": "t", "state": {}, "command": "Do", "body": {}, "context": {}});
    let call = Call {
        input: &input.to_string(),
        is_command: true,
        ..Call::default()
    };
    let output = engines
        .call(program, call)
        .map_err(|error| error.to_string())?;
    Ok(serde_json::from_str::<Value>(&output.text).unwrap()["events"][0]["data"]["value"].take())
}

#[test]
fn the_supplied_globals_give_what_a_browser_gives() {
    for (expression, expected) in [
        (
            "new URL('../b?x=1#y', 'https://Example.com:443/a/c').href",
            json!("https://example.com/b?x=1#y"),
        ),
        (
            "[URL.canParse('no url'), new URL('http://h:81').port]",
            json!([false, "81"]),
        ),
        (
            "[...new TextEncoder().encode('é😀')]",
            json!([195, 169, 240, 159, 152, 128]),
        ),
        (
            "new TextDecoder().decode(new TextEncoder().encode('é😀%'))",
            json!("é😀%"),
        ),
        (
            "structuredClone({a: [new Map([[1, 2]])]}).a[0].get(1)",
            json!(2),
        ),
        (
            "[new Date(5).toISOString(), new Date(5) instanceof Date]",
            json!(["1970-01-01T00:00:00.005Z", true]),
        ),
        (
            "({a: undefined, b: -0, c: Object.freeze({d: undefined})})",
            json!({"b": 0, "c": {}}),
        ),
    ] {
        assert_eq!(
            decide(&engines(false), &module(expression)),
            Ok(expected),
            "{expression}"
        );
    }
}

#[test]
fn what_could_differ_between_runs_or_is_no_json_fails_with_its_cause() {
    for (expression, expected) in [
        (
            "new Date()",
            "m.js:3: TypeError: the current time is not available",
        ),
        (
            "new (new Date(0).constructor)()",
            "m.js:3: TypeError: the current time is not available",
        ),
        (
            "Math.random()",
            "m.js:3: TypeError: Math.random() is not available",
        ),
        (
            "(1234.5).toLocaleString('de')",
            "m.js:3: TypeError: formatting or comparing by locale",
        ),
        ("performance.now()", "m.js:3: ReferenceError"),
        ("(globalThis.kept = 1)", "m.js:3: TypeError"),
        (
            "Object.freeze({a: [NaN]})",
            "at /value/a/0, NaN, which is not JSON",
        ),
        ("2 ** 53", "outside the safe integer range"),
        ("'😀'.slice(1)", "half of a surrogate pair"),
        ("{ const a = []; a.push(a); return a }", "a cycle"),
        (
            "{ throw {code: 7} }",
            r#"it threw {"code":7} (in `decide` of t.Do)"#,
        ),
    ] {
        let failure = decide(&engines(false), &module(expression)).unwrap_err();
        assert!(failure.contains(expected), "{expression}: {failure}");
    }
}

/// A module whose command stores `value`, and whose event sets the state's `n` to that.
fn stateful(top_level: &str, initial: &str, value: &str) -> Program {
    let source = format!(
        "{top_level};\nexport default {{api: 3, aggregates: {{t: {{\
         state: {{properties: {{n: {{type: 'integer'}}}}}}, initial: {{n: {initial}}},\
         commands: {{Do: {{decide: (s, b, context) => [{{type: 'Done', data: {{value: {value}}}}}]}}}},\
         events: {{Done: {{evolve: (state, data) => ({{n: data.value}})}}}}}}}}}};"
    );
    Program::new(1, "m", source.into())
}

#[test]
fn the_first_wrong_command_fails_on_every_node() {
    for is_development in [false, true] {
        for (top_level, initial, value) in [
            ("let n = 0", "0", "++n"),
            ("const at = Date.now()", "0", "at"),
            ("", "new Date().getFullYear()", "1"),
        ] {
            let program = stateful(top_level, initial, value);
            let failure = decide(&engines(is_development), &program).unwrap_err();
            assert!(failure.contains("freshly loaded"), "{value}: {failure}");
        }
        let value = "parseInt(context.randomHex(4), 16)";
        let pure = stateful("const unused = Date.now()", "0", value);
        decide(&engines(is_development), &pure).unwrap();
    }
}

#[test]
fn a_stored_version_may_have_an_initial_state_that_depends_on_the_clock() {
    let program = stateful("", "new Date().getFullYear()", "1").stored(3, 1);
    decide(&engines(false), &program).unwrap();
}

#[test]
fn a_repeat_stops_after_as_many_events_as_its_call() {
    // The effects take longer than a call may work ahead, so only the first ones are checked.
    let source = "const validate = (value) => { for (let turn = 0; turn < 20_000; turn++); return {value}; };
        const describe = () => ({type: 'object'});
        const schema = {'~standard': {version: 1, vendor: 'test', validate, jsonSchema: {input: describe, output: describe}}};
        const effects = () => Array.from({length: 100}, (_, n) => ({send: 't', id: `a${n}`, command: 'Do'}));
        export default {api: 3, aggregates: {t: {
          commands: {Do: {schema, decide: () => [{type: 'Done'}]}},
          events: {Done: {evolve: (it) => it, effects}},
        }}};";
    let (engines, program) = (engines(true), Program::new(1, "m", source.into()));
    for _ in 0..3 {
        decide(&engines, &program).unwrap();
    }
}

#[test]
fn random_values_differ_between_calls_and_hide_no_module_variable() {
    let program = module("context.uuid() + context.randomHex(3)");
    for engines in [engines(false), engines(true)] {
        let [first, second] = [(); 2].map(|()| decide(&engines, &program).unwrap());
        assert_eq!(first.as_str().unwrap().len(), 36 + 6);
        assert_ne!(first, second);
    }
    let (engines, impure) = (engines(true), module("calls ||= context.uuid()"));
    decide(&engines, &impure).unwrap();
    let failure = decide(&engines, &impure).unwrap_err();
    assert!(failure.contains("reading a variable"), "{failure}");
}

#[test]
fn the_first_api_keeps_its_globals_and_its_order() {
    let program = module(
        "[typeof Intl, typeof URLSearchParams, Reflect.set(globalThis, Symbol(), 1), \
         [0, 1, 2].sort(() => 1), String(new Date(0)).includes('(')]",
    );
    assert_eq!(
        decide(&engines(false), &program),
        Ok(json!(["undefined", "undefined", false, [2, 1, 0], false]))
    );
}

#[test]
fn a_module_loads_or_fails_under_the_api_that_it_names() {
    for is_development in [false, true] {
        let load = |source: &str| {
            let program = Program::new(1, "m", source.into()).of_first_runtime();
            engines(is_development).load(&program)
        };
        let loaded = load("export default {api: 2, description: `at ${Date.now()}`}").unwrap();
        let start = r#"{"format":4,"api":2,"description":"at 0""#;
        assert!(loaded.manifest.starts_with(start), "{}", loaded.manifest);
        for (source, expected) in [
            ("Date.now(); export default {api: 1}", "the current time"),
            ("Date.now(); export default {api: 2, vews: {}}", "`vews`"),
            ("Date.now(); typo; export default {api: 2}", "typo"),
            ("export default {api: globalThis.Intl ? 1 : 2}", "constant"),
        ] {
            let failure = load(source).unwrap_err().to_string();
            assert!(failure.contains(expected), "{source}: {failure}");
        }
    }
}

#[test]
fn a_batch_gives_each_command_its_own_result_and_hands_back_those_after_a_slow_one() {
    let source = "const decide = (_, {turns}) => { for (let turn = 0; turn < turns; turn++); return turns && []; };
        export default {api: 3, aggregates: {t: {commands: {Do: {decide}}, events: {Done: {evolve: (it) => it}}}}};";
    let (engines, program) = (engines(false), Program::new(1, "m", source.into()));
    let inputs = [1, 0, 2, 500_000, 3].map(|turns| {
        json!({"op": "decide", "type": "t", "state": turns, "command": "Do", "body": {"turns": turns}, "context": {}}).to_string()
    });
    let states = || -> Vec<_> {
        let results = engines.call_batch(&program, &inputs, None).into_iter();
        let state = |text: &str| serde_json::from_str::<Value>(text).unwrap()["state"].as_u64();
        results.map(|it| state(&it.ok()?.text)).collect()
    };
    assert_eq!(states(), []);
    engines.load(&program).unwrap();
    // A cold engine may use up its time earlier.
    let complete = (0..100).map(|_| states()).find(|it| it.len() >= 4);
    assert_eq!(complete.unwrap(), [Some(1), None, Some(2), Some(500_000)]);
}
