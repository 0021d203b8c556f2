// Translates a schema's `pattern` into a JavaScript regular expression that matches what a Phalanx node would match.

const SPACES = String.raw`\t-\r \xa0\u2003\u2029\ufeff`;
const OTHERS = String.raw`\x00-\x08\x0e-\x1f!-\x9f\xa1-\u2002\u2004-\u2028\u202a-\ufefe\uff00-\u{10ffff}`;
const WORD = String.raw`[\p{Alphabetic}\p{M}\p{Nd}\p{Pc}\p{Join_Control}]`;
const BOUNDARY = `(?<=${WORD})(?!${WORD})|(?<!${WORD})(?=${WORD})`;

/** @type {Record<string, string>} */
const IN_CLASS = { "\\s": SPACES, "\\S": OTHERS };
/** @type {Record<string, string>} */
const OUTSIDE = { "\\s": `[${SPACES}]`, "\\S": `[${OTHERS}]`, "\\b": `(?:${BOUNDARY})`, "\\B": `(?!${BOUNDARY})`, ".": "[^\\n]" };

/**
 * Compiles `pattern`. Throws if it has lookaround or a backreference, which a node's linear-time regex engine lacks.
 * @param {string} pattern
 */
export function compilePattern(pattern) {
  const source = pattern.replace(/\\.|\[(?:\\.|[^\]\\])*\]|\(\?<?[=!]|\./gs, (token) => {
    if (/^(\(|\\[1-9k])/.test(token)) throw new Error(`the pattern ${pattern} has lookaround or a backreference`);
    return OUTSIDE[token] ?? token.replace(/\\./gs, (escape) => IN_CLASS[escape] ?? escape);
  });
  return new RegExp(source, "u");
}
