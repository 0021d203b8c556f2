// Real handshakes. Each call runs in its own process, because Node.js reads NODE_EXTRA_CA_CERTS only when it starts.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

const SEND = `
  import { connect } from "phalanx-client";
  const account = connect({ urls: [process.argv[1]], retryForMs: 0 }).aggregate("account", "a");
  await account.send("Deposit", {}).catch((error) => console.log(error.name, error.message));
`;

const folder = mkdtempSync(join(tmpdir(), "phalanx-tls-"));
after(() => rmSync(folder, { recursive: true }));
const openssl = (line) => execFileSync("openssl", line.split(" "), { cwd: folder, encoding: "utf8", stdio: "pipe" });
const NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const authority = openssl(`req -x509 ${NEW_KEY} -keyout ca.key -subj /CN=authority`);
writeFileSync(join(folder, "ca.crt"), authority);
openssl(`req ${NEW_KEY} -keyout node.key -subj /CN=node -out node.csr`);

function certificate({ name = "IP:127.0.0.1", days = 1, signer = "-CA ca.crt -CAkey ca.key" } = {}) {
  writeFileSync(join(folder, "names"), `subjectAltName=${name}`);
  return openssl(`x509 -req -in node.csr -set_serial 1 -extfile names -days ${days} ${signer}`);
}

/** The error of a command to a server that drops every request. */
async function errorOf(cert, { trusts }) {
  const server = createServer({ cert, key: readFileSync(join(folder, "node.key")) }, (request) => request.socket.destroy());
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    const args = ["--input-type=module", "--eval", SEND, `https://127.0.0.1:${server.address().port}`];
    const env = trusts ? { NODE_EXTRA_CA_CERTS: join(folder, "ca.crt") } : {};
    return (await promisify(execFile)(process.execPath, args, { env, cwd: new URL("..", import.meta.url) })).stdout;
  } finally {
    server.close();
  }
}

test("a command is not applied if the certificate's authority is unknown", async () => {
  assert.match(await errorOf(certificate(), { trusts: false }), /^NotAppliedError .*UNABLE_TO_VERIFY_LEAF_SIGNATURE/);
  assert.match(await errorOf(certificate() + authority, { trusts: false }), /^NotAppliedError .*SELF_SIGNED_CERT_IN_CHAIN/);
});

test("a command is not applied if the certificate is self-signed", async () => {
  assert.match(await errorOf(certificate({ signer: "-signkey node.key" }), { trusts: false }), /^NotAppliedError .*SELF_SIGNED_CERT/);
});

test("a command is not applied if the certificate has another name", async () => {
  assert.match(await errorOf(certificate({ name: "DNS:other.invalid" }), { trusts: true }), /^NotAppliedError .*ALTNAME_INVALID/);
});

test("a command is not applied if the certificate has expired", async () => {
  const expiring = certificate({ days: 0 });
  await setTimeout(1000);
  assert.match(await errorOf(expiring, { trusts: true }), /^NotAppliedError .*CERT_HAS_EXPIRED/);
});

test("a connection that breaks after the handshake leaves the outcome unknown", async () => {
  assert.match(await errorOf(certificate(), { trusts: true }), /^UnknownOutcomeError/);
});
