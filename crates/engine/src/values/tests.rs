//! Makes the same calls with and without the functions in Rust, and compares the answers.

use std::time::Duration;

use crate::instance::Instance;
use crate::protocol::Dialect;
use crate::{Limits, Loaded, ScriptFailure};

/// `show` prints everything observable about a value: order, attributes, identity and write errors.
const MODULE: &str = r#"
import { native, seal } from "phalanx:/json.js";
import { weightOf } from "phalanx:/weight.js";
const log = [];
const attempt = (action) => { try { return void action(); } catch (error) { return error.message; } };
const writes = [(it) => it.added = 1, (it) => it.length = 0, (it) => it.push(1), (it) => it.pop(), (it) => it[0] = 1, (it) => delete it.a];
function show(value, seen = []) {
  if (typeof value !== "object" || !value) return typeof value + (Object.is(value, -0) ? "-0" : escape(String(value)));
  if (seen.includes(value)) return `#${seen.indexOf(value)}`;
  seen.push(value);
  const entries = Reflect.ownKeys(value).map((key) => {
    const { value: item, ...attributes } = Object.getOwnPropertyDescriptor(value, key);
    return [show(key), Object.values(attributes), show(item, seen)];
  });
  const errors = Object.isFrozen(value) && writes.map((write) => attempt(() => write(value)));
  return `${Object.getPrototypeOf(value)?.constructor.name}(${entries};${errors})`;
}
const nest = (levels, inner = 1) => levels ? nest(levels - 1, levels % 2 ? [inner] : { a: inner }) : inner;
const spy = (target) => new Proxy(target, new Proxy({}, {
  get: (_, trap) => (...values) => (log.push(trap, show(values[1])), Reflect[trap](...values)),
}));
const make = (code, state) => eval(`(${code})`);
export default {
  api: API,
  aggregates: { t: {
    commands: { Do: { decide: (state, body) => [{ type: "Made", data: { code: body.code, saw: show([state, body, weightOf(state)]) } }, { type: "Shown" }] } },
    events: {
      Made: { evolve: (state, { code }) => ({ old: state?.a, made: make(code, state) }) },
      Kept: { evolve: (_, data) => show([data, seal([data, data], "it")]) },
      Shown: { evolve: (state) => ({ ...state, shown: show([state, seal([state, state], "it"), weightOf(state)]), log: log.splice(0) }) },
    },
  }, checked: {
    state: { additionalProperties: { additionalProperties: { maximum: 9 }, items: { maximum: 9, maxLength: 1 } } },
    commands: { Do: { decide: (_, data) => [{ type: "Made", data }] } },
    events: { Made: { evolve: (state, { code }) => ({ ...state, ...make(code, state) }) } },
  } },
  views: { v: { key: "id", columns: { id: "text", made: { type: "json", nullable: true } }, on: { t: {
    Made({ code }, meta, rows) {
      rows.put({ made: make(code, rows.get("a").made), id: "b" });
      rows.put({ id: "c", made: show([rows.get("a"), rows.get("b"), rows.get("b")]) });
    },
  } } } },
  publications: { p: { events: { Seen: {} }, on: { t: { Made: (data, meta, state) => ({ type: "Seen", data: { saw: show(state) } }) } } } },
};
"#;

const STATE: &str = r#"{"a":{"z":[1,{}],"b":[]}}"#;

fn load(api: u8, more: &str) -> (Instance, Loaded) {
    let limits = Limits {
        cpu: Duration::from_secs(30),
        heap_bytes: 8 << 20,
        max_state_bytes: 1 << 20,
        is_development: false,
    };
    let source = MODULE.replace("API", &api.to_string()) + more;
    let loaded = Instance::load("m", &source, limits, Dialect { api, runtime: 1 }, false);
    loaded.map_err(ScriptFailure::from).expect("it loads")
}

/// The answer, on which both implementations must agree.
fn answer(api: u8, input: &str) -> Result<String, String> {
    let [native, plain] = ["", "for (const name in native) delete native[name];"].map(|more| {
        let (mut instance, _) = load(api, more);
        let mut call = || instance.call(input, false).map_err(|it| it.detail);
        // The second call finds the keys cached.
        [call(), call()]
    });
    assert_eq!(native, plain, "{input}");
    native[0].clone()
}

fn decide(state: &str, code: &str, extra: &str) -> String {
    let body = format!(r#"{{"code":{code:?},"extra":{extra}}}"#);
    format!(
        r#"{{"op":"decide","type":"t","state":{state},"command":"Do","body":{body},"context":{{}}}}"#
    )
}

fn fold(state: &str, data: &str) -> String {
    let event = format!(r#"{{"type":"Made","data":{data}}}"#);
    format!(r#"{{"op":"fold","type":"t","state":{state},"events":[{event}]}}"#)
}

fn project(row: &str, code: &str) -> String {
    let event = format!(
        r#"{{"type":"t","parts":[{{"type":"Made","data":{{"code":{code:?}}}}}],"meta":{{}}}}"#
    );
    format!(
        r#"{{"op":"project","view":"v","events":[{event}],"rows":[["a",{{"made":{row},"id":"a"}}]]}}"#
    )
}

#[test]
fn the_same_parts_of_a_state_count_as_changed() {
    let state = r#"{"all":[1,"old",10,2],"byKey":{"a":10,"7":1}}"#;
    for (code, violation) in [
        ("{all: [...state.all, 3]}", None),
        ("{all: state.all.slice(1)}", None),
        ("{all: [3, ...JSON.parse(JSON.stringify(state.all))]}", None),
        ("{all: [], byKey: {...state.byKey, b: 2}}", None),
        ("{all: [...state.all, 11]}", Some("/all/4")),
        ("{all: [11, ...state.all]}", Some("/all/0")),
        ("{all: state.all.with(3, 11)}", Some("/all/3")),
        ("{byKey: {...state.byKey, 7: 11}}", Some("/byKey/7")),
        ("{other: {é: 11}}", Some("/other/é")),
    ] {
        let input = decide(state, code, "0").replace(r#""type":"t""#, r#""type":"checked""#);
        match (answer(3, &input), violation) {
            (Ok(_), None) => {}
            (Err(detail), Some(pointer)) => assert!(detail.contains(pointer), "{code}: {detail}"),
            (found, _) => panic!("{code}: {found:?}"),
        }
    }
}

#[test]
fn returned_values_are_equal() {
    for code in [
        "[0, -0, 0.1, 1e-7, 2 ** 31, -(2 ** 53 - 1), true, null, '', 'é😀', 'x'.repeat(900) + 'y'.repeat(900)]",
        r#"{'"\\\n\0\x7f\u2028': '"\\\n\0\x7f\u2028', ['k'.repeat(300)]: 1}"#,
        r"{b: 1, 10: 1, a: undefined, 9: 1, '': 1, 4294967295: 1, '\uffff': 1, '😀': 1}",
        "Object.fromEntries(Array.from({length: 600}, (_, n) => [`k${n}`, n]))",
        "[{['__proto__']: {a: 1}}, {__proto__: null, a: 1}, {toJSON: 1}]",
        "{[Symbol('s')]: {a: NaN}, [Symbol('t')]: undefined, a: 1}",
        "Object.defineProperty({a: 1}, 'hidden', {value: NaN})",
        "{z: {get a() { return log.push(1) }}, get b() { delete this.c; return log.push(2) }, c: 1}",
        "[spy({a: spy([1])}), spy(state.a), Object.setPrototypeOf([1], spy([]))]",
        "[Object.assign([1], {a: 2}), new class extends Array {}, Object.setPrototypeOf([7], state.a.z)]",
        "Object.assign([1], {*[Symbol.iterator]() { yield 2 }})",
        "((all) => (all.push({get a() { return all.pop() }}, 7), all))([])",
        "[state, state, state.a, {...state.a}, [...state.a.z], Array(2).fill({})]",
        "[Object.freeze({a: {b: undefined}}), function () { return arguments }(1), Math]",
        "nest(99)",
        "nest(69, seal([nest(30)], 'it')[0])",
        "Object.defineProperty(Array.prototype, 'toJSON', {value: Array.prototype.toReversed})",
        "JSON.stringify = () => 'replaced', 1",
        "JSON.parse = () => ({op: 'cached'}), 1",
    ] {
        answer(1, &decide(STATE, code, "0")).expect(code);
        for api in [1, 2] {
            answer(api, &project(STATE, code)).expect(code);
        }
    }
}

#[test]
fn the_data_of_a_folded_event_is_equal() {
    let deep = |levels| format!("{}1{}", "[".repeat(levels), "]".repeat(levels));
    for data in [
        STATE,
        "[-0, 1e3]",
        "1e300",
        r#""\ud800""#,
        r#"{"data":{}}"#,
        &deep(99),
        &deep(100),
    ] {
        let input = fold("null", &format!(r#"{{"a":{data}}}"#));
        drop(answer(2, &input.replace("Made", "Kept")));
    }
}

#[test]
fn errors_are_equal() {
    for (code, expected) in [
        ("[1, {a: NaN}]", "at /made/1/a, NaN"),
        ("-(2 ** 53)", "outside the safe integer range"),
        ("[1, , 2]", "at /made/1, undefined"),
        ("{toJSON() {}}", "a function"),
        ("1n", "a bigint"),
        ("Symbol()", "a symbol"),
        ("new Date(0)", "an instance of Date"),
        ("Object.create(state.a)", "an instance of Object"),
        (r"['\ud800']", "half of a surrogate pair"),
        (
            r"{'\ud800': undefined}",
            "a key with half of a surrogate pair (in `evolve`",
        ),
        ("{a: NaN, get b() { throw new Error('first') }}", "first"),
        ("new Proxy({}, {getPrototypeOf() { throw 7 }})", "threw 7"),
        ("nest(100)", "more than 100 levels"),
        (
            "nest(70, seal([nest(30)], 'it')[0])",
            "more than 100 levels",
        ),
        ("((it) => it.a = it)({})", "a cycle"),
        ("{get a() { return this.a }}", "call stack"),
        (
            "function deeper() { seal(nest(9), 'it'); deeper() }()",
            "call stack",
        ),
        ("Array(999).fill('x'.repeat(999))", "grow to 2060"),
        ("Array(2 ** 32 - 1)", "heap_bytes"),
        ("Array(999).fill(Array(999).fill({}))", "heap_bytes"),
    ] {
        let failure = answer(1, &decide(STATE, code, "0")).expect_err(code);
        assert!(failure.contains(expected), "{code}: {failure}");
    }
}

#[test]
fn the_levels_of_a_sealed_part_count_in_a_command_but_not_in_a_replay() {
    // `state.a` has three levels, and `evolve` adds one.
    answer(1, &decide(STATE, "nest(96, state.a)", "0")).unwrap();
    let code = "nest(97, state.a)";
    let failure = answer(1, &decide(STATE, code, "0")).unwrap_err();
    assert!(failure.contains("more than 100 levels"), "{failure}");
    answer(1, &fold(STATE, &format!(r#"{{"code":"{code}"}}"#))).unwrap();
    answer(1, &project(STATE, "nest(90, seal([nest(30)], 'it')[0])")).unwrap();
}

#[test]
fn an_unreadable_state_or_event_is_not_blamed_on_a_function() {
    for (input, place) in [
        (fold("[1e99]", "{}"), "(in the module's input)"),
        (fold(STATE, r#"{"n":1e99}"#), "(in `data` of t.Made)"),
    ] {
        let failure = answer(1, &input).unwrap_err();
        assert!(failure.ends_with(place), "{failure}");
    }
}

#[test]
fn incoming_values_are_equal() {
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    for (json, is_state) in [
        ("null", true),
        (" { \"a\" : [ 1 ,\ttrue\n, { } , [ ] , false ]\r} ", true),
        (
            "[-0,-0.0,1.0,1E+2,0.30000000000000004,5e-324,1e-999,2147483648,9007199254740991]",
            true,
        ),
        (r#"["","é😀","\\","\"\/\n\u0000\ud83d\ude00","},:"]"#, true),
        (
            r#"{"Ã©":1,"é":2,"\u0061":{},"2":1,"1":1,"01":1,"":1}"#,
            true,
        ),
        (r#"{"__proto__":{"a":1},"state":{},"states":[]}"#, true),
        (r##"{"a":{"#sealed":1,"Symbol.iterator":1}}"##, true),
        (r#"{"a":1,"b":2,"a":{}}"#, true),
        (&nested(100), true),
        (&nested(101), false),
        ("[9007199254740993]", false),
        ("[1e999]", false),
        (r#"["\ud800"]"#, false),
        (r#"{"\ud800":1}"#, false),
    ] {
        assert_eq!(
            answer(1, &decide(json, "1", "0")).is_ok(),
            is_state,
            "{json}"
        );
        answer(1, &decide(STATE, "1", json)).expect(json);
        answer(1, &project(json, "1")).expect(json);
        let publish =
            r#""op":"publish","publication":"p","type":"t","event":{"type":"Made"},"meta":{}"#;
        answer(1, &format!(r#"{{{publish},"state":{json}}}"#)).expect(json);
    }
}

#[test]
fn usual_values_are_not_left_to_javascript() {
    load(
        1,
        r#"
        const text = JSON.stringify({ op: "fold", state: { é: [1.5, "\n", null, {}] }, states: [{ a: [] }] });
        const request = native.read(text);
        if (native.write(native.copyRow(request, null, true)) !== text) throw "another text";
        for (const it of [request.state.é, request.states[0].a]) if (seal(it, "it") !== it) throw "sealed again";"#,
    );
}

#[test]
fn a_state_weighs_about_the_heap_that_it_takes() {
    for code in [
        "list((id) => id)",
        "list(() => ({}))",
        "list((id) => [id, id])",
        "list((id) => ({id, name: `Payee number ${id}`, limit: id}))",
        "list((id) => `${id}`.padEnd(100, '€'))",
        "list((id) => ({[`${id}`.padEnd(36, 'k')]: true}))",
        "Object.fromEntries(list((id) => [`key-${id}`, id]))",
    ] {
        let list = "const list = (item) => Array.from({length: 5000}, (_, id) => item(id));";
        for sealing in [
            "seal({ state }, 'it')",
            "native.read(JSON.stringify({ state }))",
        ] {
            let more = format!(
                "{list} export const kept = ((state) => {sealing})({code}), weight = native.largestBytes();"
            );
            let (mut instance, loaded) = load(1, &more);
            let output = instance.call(&decide("{}", "weight", "0"), false).unwrap();
            let output: serde_json::Value = serde_json::from_str(&output).unwrap();
            let heap = loaded.heap_bytes - load(1, "").1.heap_bytes;
            let ratio = output["state"]["made"].as_f64().unwrap() / heap as f64;
            assert!((0.5..2.0).contains(&ratio), "{code}: {ratio}");
        }
    }
}
