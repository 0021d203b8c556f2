// Prints the cases' results in plain Node.js. The argument maps each case's name to its clock time.

import { cases } from "./cases.js";

globalThis.Date = new Proxy(Date, {
  apply: () => String(new Date()),
  construct: (target, values, newTarget) => Reflect.construct(target, values.length === 0 ? [Date.now()] : values, newTarget),
});

const results = {};
for (const [name, now] of Object.entries(JSON.parse(process.argv[2]))) {
  Date.now = () => now;
  results[name] = cases[name]();
}
console.log(JSON.stringify(results));
