// Compiles `module.ts` without its expectations of errors, and checks that each error says what its comment does.
// `scripts/sdk check` starts this with the path of `tsc`.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";

const MARK = "// @ts-expect-error ";
const COPY = "test/mistakes/unexpected.ts";

const source = readFileSync("test/mistakes/module.ts", "utf8");
writeFileSync(COPY, source.replaceAll(MARK, "// "));
const flags = "--ignoreConfig --strict --noEmit --skipLibCheck --target ES2024 --module NodeNext".split(" ");
const { stdout } = spawnSync(String(process.argv[2]), [...flags, COPY], { encoding: "utf8" });
rmSync(COPY);

const errors = stdout.split(/^(?=\S)/m);
for (const [index, line] of source.split("\n").entries()) {
  if (!line.startsWith(MARK)) continue;
  const printed = errors.filter((it) => it.startsWith(`${COPY}(${index + 2},`)).join("");
  assert.ok(printed.includes(line.slice(MARK.length)), `${line}\nbut tsc printed:\n${printed}`);
}
