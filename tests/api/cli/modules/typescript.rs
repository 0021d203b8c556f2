//! Modules that go through the real esbuild.

use harness::backup::Ran;
use serde_json::Value;

use super::{Project, greeter, greeting, send, utf16};
use crate::cases::Fixture;

const DOORS: &str = r#"import { toStandardJsonSchema } from "@valibot/to-json-schema";
import { produce } from "immer";
import * as v from "valibot";
import * as z from "zod";
import { check } from "./lib/guest rules";

type Door = { guests: string[] };
class Visit { note?: string }

export default {
  api: 3,
  aggregates: { door: {
    initial: { guests: [] } satisfies Door,
    commands: { Enter: {
      schema: z.object({ guest: z.string().min(2) }),
      decide: (door: Door, { guest }: { guest: string }) =>
        [{ type: "Entered", data: { guest: check(guest), after: door.guests, ...new Visit() } }],
    } },
    events: { Entered: {
      schema: toStandardJsonSchema(v.object({ guest: v.string(), after: v.array(v.string()) })),
      evolve: (door: Door, { guest }: { guest: string }) => produce(door, (draft) => { draft.guests.push(guest); }),
    } },
  } },
};
"#;

const RULES: &str = r#"interface Unused {
  lines: "that esbuild removes";
}
export function check(guest: string): string {
  if (guest === "eve") throw new Error("not on the list");
  return guest;
}
"#;

#[test]
fn typescript_with_libraries_runs_and_its_exceptions_name_the_source_line() {
    let Some(project) = Project::with_packages("a module in TypeScript") else {
        return;
    };
    let fixture = Fixture::new();
    // This option changes the bundle, which shows whether `tsconfig.json` was found.
    let options = r#"{"compilerOptions": {"useDefineForClassFields": false}}"#;
    project.write("tsconfig.json", options);
    project.write("src/doors.ts", DOORS);
    project.write("src/lib/guest rules.ts", RULES);
    let deploy = |directory: &str, file: &str| {
        let url = format!("http://{}", fixture.node.address);
        let mut command = project.command(&format!("deploy {file} --json --url {url}"));
        command.current_dir(project.path(directory));
        serde_json::from_str::<Value>(&Ran::of(command).ok()).unwrap()["version"].clone()
    };
    assert_eq!(deploy(".", "src/doors.ts"), 1);

    let enter = |guest: &str| {
        let body = format!(r#"{{"guest": "{guest}"}}"#);
        send(fixture.node.address, "Enter", &body)
    };
    assert_eq!(enter("ada").status, 201);
    assert_eq!(enter("bob").json()["events"][0]["data"]["after"][0], "ada");
    assert_eq!(enter("x").status, 400);
    let failure = enter("eve").text();
    assert!(failure.contains("not on the list"), "{failure}");
    assert!(failure.contains("lib/guest rules.ts:5"), "{failure}");

    // The working directory, line endings and encoding do not affect the version.
    project.write("src/lib/guest rules.ts", RULES.replace('\n', "\r\n"));
    project.write("src/doors.ts", utf16(DOORS));
    assert_eq!(deploy("src/lib", "../doors.ts"), 1);
}

#[test]
fn lodash_loads() {
    let Some(project) = Project::with_packages("a module with lodash") else {
        return;
    };
    let fixture = Fixture::new();
    let module = greeter("_.sortBy(_.merge([], _.cloneDeep(['b', 'a']))).join()");
    project.write("doors.js", format!("import _ from 'lodash';\n{module}"));
    project.run(&fixture, "deploy doors.js").ok();
    assert_eq!(greeting(fixture.node.address), "a,b");
}

#[test]
fn what_cannot_be_bundled_is_refused_with_its_file() {
    let Some(project) = Project::with_packages("bundling errors") else {
        return;
    };
    let fixture = Fixture::new();
    let module = format!("import text from './text.js';\n{}", greeter("text"));
    project.write("doors.js", module);
    for (text, words) in [
        (b"export default 'a' 'b';".to_vec(), "text.js:1:"),
        (b"import 'node:fs';".to_vec(), "module cannot do I/O"),
        (b"\nexport default 'Zo\xEB';".to_vec(), "text.js:2 is not"),
        (utf16("export default 'Zoë';"), "files as UTF-8"),
    ] {
        project.write("text.js", text);
        project.run(&fixture, "deploy doors.js").fails(1, words);
    }
    project.write("text.js", "import 'node:crypto';");
    let refused = project.run(&fixture, "deploy doors.js");
    assert!(!refused.err.contains("--platform=node"), "{refused:?}");
    refused.fails(1, "`context.uuid()`");
    project.write("text.js", "\u{feff}export default 'Zoë';\r\n");
    project.run(&fixture, "deploy doors.js").ok();
    assert_eq!(greeting(fixture.node.address), "Zoë");
}
