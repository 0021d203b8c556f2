// Plants slips in generated modules, and expects the same outcomes in the test kit, in `phalanx dev` and on a production
// node. Started by `scripts/sdk parity`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test, type TestContext } from "node:test";

import { world, type World } from "phalanx-sdk/testing";
import { eventually, spawnNode } from "./node.js";
import { generate, type Request } from "./slips.js";

const SEED = Number(process.env.PHALANX_SEED ?? 1);
const BINARY = process.env.PHALANX ?? assert.fail("PHALANX must name the program");
const REFUSALS: Record<string, string> = { "malformed-body": "invalid", "module-failed": "failed" };

type Run = (type: string, request: Request) => unknown;

async function check(run: Run) {
  const differences: string[] = [];
  for (const { type, description, requests } of generate(SEED).planted) {
    for (const request of requests) {
      const [found, expected] = [JSON.stringify(await run(type, request)), JSON.stringify(request.expected)];
      if (found !== expected) differences.push(`${description}: expected ${expected}, but found ${found}`);
    }
  }
  assert.deepEqual(differences, [], `with PHALANX_SEED=${SEED}:\n${differences.join("\n")}`);
}

/** A directory in which esbuild finds the packages. Its `slips.ts` is the generated module. */
function project(t: TestContext): string {
  const directory = mkdtempSync(resolve("generated-"));
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, "slips.ts"), `import { generate } from "../test/parity/slips.js";\nexport default generate(${SEED}).module;\n`);
  return directory;
}

function onNode(url: string): Run {
  const ask = (path: string, body?: object, key = randomUUID()) =>
    eventually(async () => {
      const headers = { "Content-Type": "application/json", "Phalanx-Justification": "test", "Idempotency-Key": key };
      const response = await fetch(`${url}/v1/${path}`, { headers, ...(body && { method: "POST", body: JSON.stringify(body) }) });
      const answer: any = await response.json();
      assert.ok(![503, 504].includes(response.status), answer.detail);
      return answer;
    });
  return async (type, { route, id, body }) => {
    const path = { send: `aggregates/${type}/${id}/commands/Set`, transact: `transactions/${type}`, receive: `inbox/${type}` }[route];
    const { code, detail } = await ask(path, body);
    return code ? (REFUSALS[code] ?? detail) : (await ask(`aggregates/${type}/${id}`)).state;
  };
}

test("the test kit stops every slip", () => {
  const memory: World<unknown> = world(generate(SEED).module);
  return check((type, { route, id, body }) => {
    try {
      const { rejection }: { rejection: any } = route === "send" ? memory.send(type, id, "Set", body) : memory[route](type, body);
      return rejection ? REFUSALS[rejection] : memory.state(type, id);
    } catch (error) {
      return error instanceof Error && error.name === "ContractError" ? "failed" : String(error);
    }
  });
});

test("phalanx dev stops every slip", async (t) => {
  const file = join(project(t), "slips.ts");
  await check(onNode(await spawnNode(t, BINARY, ["dev", file, "--listen", "0"])));
});

test("a production node stops every slip", async (t) => {
  const file = join(project(t), "slips.ts");
  const url = await spawnNode(t, BINARY, ["serve"]);
  await eventually(async () => assert.ok((await fetch(`${url}/readyz`)).ok));
  execFileSync(BINARY, ["deploy", file], { env: { ...process.env, PHALANX_URL: url } });
  await check(onNode(url));
});
