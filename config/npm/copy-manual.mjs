// Copies the manual's Markdown, and the examples that its guides use, into the SDK's package.
//
//   node config/npm/copy-manual.mjs CHECKOUT PACKAGE
//
// Files keep their paths, so links between them work. A link to any other file becomes text that names it.

import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";

const [checkout = "", target = ""] = process.argv.slice(2);

// Code is matched too, so that what looks like a link in it stays as it is.
const CODE_OR_LINK = /^ *```[^]*?^ *```|`[^`]*`|!?\[((?:`[^`]*`|[^\]`])*)\]\((?![a-z]+:)([^)#\s]+)[^)]*\)/gm;

/** @type {(folder: string, kinds: RegExp) => string[]} */
const below = (folder, kinds) =>
  readdirSync(join(checkout, folder), { recursive: true, encoding: "utf8" })
    .filter((name) => kinds.test(name))
    .map((name) => join(folder, name));

const files = new Set([
  ...below("docs", /\.(md|svg|png)$/),
  ...below("examples/from-sql", /\.(py|sql|ts)$/),
  ...below("examples/teams/src", /\.ts$/),
  "examples/teams/README.md",
  "examples/teams/policy.toml",
  "clients/python/README.md",
  "clients/typescript/README.md",
  "CHANGELOG.md",
]);

/** @type {(page: string, text: string) => string} */
const withoutBrokenLinks = (page, text) =>
  text.replace(CODE_OR_LINK, (found, label, link) => {
    if (link === undefined) return found;
    const path = join(dirname(page), link);
    if (files.has(path)) return found;
    return label.includes(path) ? `${label} (in Phalanx's source)` : `${label} (\`${path}\` in Phalanx's source)`;
  });

for (const file of files) {
  const content = readFileSync(join(checkout, file));
  mkdirSync(join(target, dirname(file)), { recursive: true });
  writeFileSync(join(target, file), file.endsWith(".md") ? withoutBrokenLinks(file, content.toString()) : content);
}
