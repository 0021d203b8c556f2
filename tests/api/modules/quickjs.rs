//! What QuickJS leaves to its host: the heap, the stack, the jobs of promises, the C library's mathematics, and the text
//! of errors.

use serde_json::json;

use super::{Modules as _, assert_refused, command, patched, serving, tally, text};
use crate::cases::Fixture;

const HEAP_BYTES: usize = 16 << 20;

fn with_small_heap() -> Fixture {
    Fixture::with(|setup| {
        (harness::load::patient(setup).set("CLUSTER__SHARDS", 1))
            .set("MODULES__HEAP_BYTES", HEAP_BYTES)
            .set("MODULES__CPU_LIMIT_MS", 5000)
            .set("MODULES__ENGINES", 1)
    })
}

#[test]
fn a_call_that_catches_a_full_heap_fails() {
    let site = with_small_heap();
    // Small objects leave no room for an error object, so QuickJS throws `null`, which the code can catch.
    let catching =
        "const fill = (count) => { let list = null; while (count-- > 0) list = {list}; };
        t.events.Added.evolve = (it, {amount}) => {
          try {
            fill(amount);
            return {total: it.total + amount};
          } catch {
            return it;
          }
        };";
    site.deploy("tally", &tally("tally", catching));
    let failed = site.answer(&command("tally/a", "Add", json!({"amount": 400_000})));
    assert_refused(&failed, 500, "module-failed", "heap_bytes");
    site.add("tally/a", 3);
    assert_eq!(site.state("tally/a")["total"], 3);
}

#[test]
fn no_job_outlives_its_call() {
    let site = with_small_heap();
    // The variable only counts, so that the test can see whether the jobs have run.
    let leaking = "let waiting = 0;
        t.commands.Add.decide = (_, data) => {
          if (waiting > 0) throw new Error('a job is left');
          waiting++;
          Promise.resolve().then(() => {}).then(() => waiting--);
          if (data.amount < 0) throw new Error('negative');
          return [{type: 'Added', data}];
        };
        const spin = () => void Promise.resolve().then(spin);
        t.commands.Spin = {decide: () => (spin(), [])};";
    site.deploy("tally", &tally("tally", leaking));
    site.add("tally/a", 1);
    let failed = site.answer(&command("tally/a", "Add", json!({"amount": -1})));
    assert_refused(&failed, 500, "module-failed", "negative");
    site.add("tally/a", 1);

    let site = serving(&[]);
    site.deploy("tally", &tally("tally", leaking));
    let endless = site.answer(&command("tally/a", "Spin", json!({})));
    assert_refused(&endless, 500, "module-failed", "cpu_limit_ms");
    site.add("tally/a", 1);
}

#[test]
fn a_refinement_that_throws_is_quoted() {
    let refined = "import {z} from 'zod';
        m.aggregates.tally.commands.Add.schema = z.object({amount: z.int()}).refine((it) => {
          if (it.amount === 13) throw new RangeError('an unlucky amount');
          return true;
        });";
    let source = patched(&super::fixture("tally"), refined);
    let Some(bundle) = harness::sdk::bundled("a refinement that throws", &source) else {
        return;
    };
    let site = serving(&[]);
    site.deploy("tally", &bundle);
    let failed = site.answer(&command("tally/a", "Add", json!({"amount": 13})));
    assert_refused(&failed, 500, "module-failed", "an unlucky amount");
    site.add("tally/a", 1);
}

#[test]
fn each_failure_has_its_own_words() {
    let site = serving(&[]);
    let table = [
        ("null", "it threw null"),
        ("undefined", "it threw undefined"),
        ("Symbol()", "it threw symbol"),
        ("new Error('out of memory')", "Error: out of memory"),
        (
            "new Error('cut off at 😀'.slice(0, -1))",
            "Error: cut off at \u{fffd}",
        ),
    ];
    let commands = table.iter().zip(0..).map(|((thrown, _), index)| {
        format!("t.commands.Throw{index} = {{decide() {{ throw {thrown}; }}}};\n")
    });
    site.deploy("tally", &tally("tally", &commands.collect::<String>()));
    for ((_, words), index) in table.into_iter().zip(0..) {
        let failed = site.answer(&command("tally/a", &format!("Throw{index}"), json!({})));
        assert_refused(&failed, 500, "module-failed", words);
    }
}

#[test]
fn a_replay_has_twice_the_stack_of_a_command() {
    let site = serving(&[]);
    let source = |factor: &str| {
        let recursive = format!(
            "const descend = (depth) => depth <= 0 ? 0 : descend(depth - 1) + 0;
            t.events.Added.evolve = (it, {{amount}}) => ({{total: it.total + 1 + descend({factor} * amount)}});"
        );
        tally("tally", &recursive)
    };
    site.deploy("tally", &source("1"));
    let (mut fits, mut overflows) = (0, 1 << 20);
    while overflows - fits > 1 {
        let depth = (fits + overflows) / 2;
        let answer = site.answer(&command("tally/a", "Add", json!({"amount": depth})));
        match answer.status {
            200 | 201 => fits = depth,
            _ => overflows = depth,
        }
    }
    println!("MEASURED a command recurses {fits} calls deep");
    assert!(fits >= 1000, "{fits}");
    // The replay of the deepest event now needs half as much stack again.
    let before = site.state("tally/a");
    site.deploy("tally", &source("1.5"));
    assert_eq!(site.state("tally/a"), before);
}

/// The hashes pin the digits for every processor and C library. They must never change.
#[test]
fn mathematics_gives_the_same_digits_everywhere() {
    let site = serving(&[]);
    let hashing = "const names = `acos acosh asin asinh atan atan2 atanh cbrt cos cosh exp expm1 hypot log log10 log1p log2
          pow sin sinh tan tanh`.split(/\\s+/);
        const hash = (compute) => {
          let sum = 0;
          for (let n = 1; n <= 200; n++) {
            const text = String(compute(n * 0.0137, 9));
            for (let at = 0; at < text.length; at++) sum = (sum * 31 + text.charCodeAt(at)) % 46656;
          }
          return sum.toString(36);
        };
        t.events.Added.evolve = () => ({
          hashes: [...names.map((name) => hash(Math[name])), hash((x, y) => x ** y)].join(' '),
          edges: [Math.sin(), Math.hypot(), Math.hypot(-3), Math.hypot(NaN, Infinity), Math.cbrt('8'), 1 ** Infinity, 10 ** 15, 2n ** 3n].join(' '),
        });";
    site.deploy("tally", &tally("tally", hashing));
    site.add("tally/a", 1);
    let state = site.state("tally/a");
    assert_eq!(
        text(&state["edges"]),
        "NaN 0 3 Infinity 2 NaN 1000000000000000 8"
    );
    assert_eq!(
        text(&state["hashes"]),
        "jt7 3ia hgj f13 5sc 9jb vio 7ep 4sv mr8 4ep 6lz p17 5ug kwp awh yt9 n21 3ek 8oh 3xa 6iw n21"
    );
}
