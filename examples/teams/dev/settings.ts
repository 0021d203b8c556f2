// Writes what a node needs beside the module: the provider's settings and secrets, and the policy with tokens.

import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { copyFileSync, mkdirSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";

export interface Settings {
  config: string;
  policy: string;
  apiKey: string;
  webhookSecret: string;
  /** By principal. */
  tokens: Record<string, string>;
}

const ROLES = { ada: "user", bob: "user", cy: "user", admin: "admin" };

export function writeSettings(directory: string, providerUrl: string): Settings {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const write = (name: string, content: string): string => {
    writeFileSync(resolve(directory, name), content, { mode: 0o600 });
    return resolve(directory, name);
  };
  const [apiKey, webhookSecret] = [`sk_${randomUUID()}`, `whsec_${randomUUID()}`];
  const sections = `
[endpoints.payments]
url = "${providerUrl}"
headers_file = ${JSON.stringify(write("payments.headers", `Authorization: Bearer ${apiKey}\n`))}

[inboxes.provider]
signature = "stripe"
secret_files = [${JSON.stringify(write("provider.key", webhookSecret))}]
`;

  const policy = resolve(directory, "policy.toml");
  copyFileSync("policy.toml", policy);
  const tokens: Record<string, string> = {};
  for (const [name, role] of Object.entries(ROLES)) {
    const command = ["token", "new", "--name", name, "--role", role, "--policy", policy];
    tokens[name] = execFileSync("phalanx", command, { encoding: "utf8", stdio: "pipe" }).trim();
  }
  return { config: write("node.toml", sections), policy, apiKey, webhookSecret, tokens };
}
