//! Tells whether JavaScript imports anything, so that a file without imports needs no bundler.
//!
//! It scans tokens and does not parse, so it can be wrong, but never harmfully. A false positive at worst reports that
//! esbuild is missing. After a false negative, the node refuses the import.

/// Words after which a slash begins a regular expression.
const OPERATOR_WORDS: [&str; 7] = ["return", "typeof", "case", "in", "of", "else", "void"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    Quoted,
    /// A template literal or a regular expression.
    Literal,
    Sign(char),
}

/// Whether the text has an `import`, an `export ... from` or a `require` of a fixed name.
pub(super) fn has_any(text: &str) -> bool {
    use Token::{Quoted, Sign, Word};

    tokens(text).windows(4).any(|window| match window {
        [.., Word("import" | "from"), Quoted] => true,
        [before, Word("import" | "require"), Sign('('), Quoted] => *before != Sign('.'),
        _ => false,
    })
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    // Padding, so that the four-token windows of `has_any` can match at the start.
    let mut tokens = vec![Token::Sign(';'); 2];
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let tail = &rest[first.len_utf8()..];
        let (token, after) = match first {
            '/' if tail.starts_with('/') => (None, tail.trim_start_matches(|c| !is_line_end(c))),
            '/' if tail.starts_with('*') => {
                (None, tail[1..].split_once("*/").unwrap_or_default().1)
            }
            '/' if expects_value(tokens.last()) => (Some(Token::Literal), skip_literal(tail, '/')),
            '`' => (Some(Token::Literal), skip_literal(tail, '`')),
            '"' | '\'' => (Some(Token::Quoted), skip_literal(tail, first)),
            _ if is_in_word(first) => {
                let after = rest.trim_start_matches(is_in_word);
                (Some(Token::Word(&rest[..rest.len() - after.len()])), after)
            }
            _ => (Some(Token::Sign(first)), tail),
        };
        tokens.extend(token);
        rest = after.trim_start();
    }
    tokens
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn is_line_end(character: char) -> bool {
    matches!(character, '\n' | '\r')
}

fn expects_value(previous: Option<&Token<'_>>) -> bool {
    match previous {
        Some(Token::Word(word)) => OPERATOR_WORDS.contains(word),
        Some(Token::Sign(sign)) => !matches!(sign, ')' | ']'),
        _ => false,
    }
}

/// Skips the rest of a string, template or regular expression literal, and returns the text after its closing
/// `delimiter`. A line ending also ends the literal, unless it is a template.
fn skip_literal(text: &str, delimiter: char) -> &str {
    let mut characters = text.chars();
    let mut is_in_class = false;
    while let Some(character) = characters.next() {
        match character {
            '\\' => {
                characters.next();
            }
            '[' | ']' if delimiter == '/' => is_in_class = character == '[',
            _ if character == delimiter && !is_in_class => break,
            _ if is_line_end(character) && delimiter != '`' => break,
            _ => {}
        }
    }
    characters.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_import_is_found() {
        for text in [
            "import './rules.js'",
            "import * as z from \"zod\";",
            "import{a as b}from'x'",
            "import {\n  a, // the first\n} from\n  'x';",
            "export {default} from './seats.js';",
            "const z = require('zod');",
            "const z = await import(/* late */ 'zod');",
            "const quote = /[/'`]/, half = 1 / 2; import 'x';",
            "// a comment\rimport 'x';",
        ] {
            assert!(has_any(text), "{text}");
        }
    }

    #[test]
    fn comments_strings_and_properties_are_no_imports() {
        for text in [
            "/** @import { Module } from \"phalanx\" */ export default {};",
            "/** @type {import('phalanx').Module} */ const seats = {};",
            "// import * as z from 'zod';",
            "const help = 'write: import \"x\"', more = `\nimport a from 'x'\n`;",
            "const escaped = \"\\\" from 'x'\";",
            "const move = {from: 'a', import: 'b'}; rules.require('guest'); Array.from('ab');",
            "const pattern = /from 'x'/;",
            "/* not closed import 'x'",
            "",
        ] {
            assert!(!has_any(text), "{text}");
        }
    }
}
