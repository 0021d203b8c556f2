//! Scans an application's SQL for names and placeholders. The database does the parsing.
//!
//! Invariant: an accepted statement has balanced parentheses and no `;`, so it can safely be wrapped in a subquery.
//! Neither SQLite nor PostgreSQL allows writes in a subquery.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::views::Dialect;

use super::rows::SqlValue;

/// The maximum length of a statement.
const MAX_BYTES: usize = 64 << 10;

/// Why a statement is refused before the database sees it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StatementError {
    #[error("the statement is longer than {MAX_BYTES} bytes")]
    TooLong,
    #[error("the statement must be a single SELECT, with or without WITH")]
    NotSelect,
    #[error("the statement has an unmatched `{0}`")]
    Unmatched(char),
    #[error("the statement mixes `?` with numbered placeholders")]
    MixedPlaceholders,
    #[error("the statement has a placeholder for value {0}, which is not bound")]
    Unbound(usize),
    #[error("value {0} is bound, but the statement has no placeholder for it")]
    Unused(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// White space or a comment.
    Blank,
    /// A keyword, a number or an identifier, which may be quoted.
    Word,
    Placeholder,
    /// A string literal or punctuation.
    Other,
}

/// The kind and length of the token with which a text begins.
fn token(text: &str, first: char) -> Result<(Kind, usize), StatementError> {
    let rest = &text[first.len_utf8()..];
    let run = |goes_on: fn(char) -> bool| {
        first.len_utf8() + rest.find(|c| !goes_on(c)).unwrap_or(rest.len())
    };
    let unmatched = StatementError::Unmatched(first);
    Ok(match first {
        '-' if rest.starts_with('-') => (Kind::Blank, run(|c| c != '\n')),
        '/' if rest.starts_with('*') => (Kind::Blank, rest[1..].find("*/").ok_or(unmatched)? + 4),
        // A string with an escaped quote (`''`) is scanned as two adjacent strings, which renders the same.
        '\'' => (Kind::Other, rest.find(first).ok_or(unmatched)? + 2),
        '"' | '`' => (Kind::Word, closing(rest, first).ok_or(unmatched)? + 2),
        '?' | '$' => (Kind::Placeholder, run(|c| c.is_ascii_digit())),
        _ if first.is_whitespace() => (Kind::Blank, run(char::is_whitespace)),
        _ if is_in_word(first) => (Kind::Word, run(is_in_word)),
        _ => (Kind::Other, first.len_utf8()),
    })
}

/// Finds an identifier's closing quote, skipping doubled quotes.
fn closing(text: &str, quote: char) -> Option<usize> {
    let mut at = 0;
    loop {
        at += text[at..].find(quote)?;
        if !text[at + 1..].starts_with(quote) {
            return Some(at);
        }
        at += 2;
    }
}

/// Requotes `"name"` with backticks, since SQLite treats an unknown double-quoted name as a string.
fn in_backticks(word: &str) -> Option<String> {
    let name = word.strip_prefix('"')?.strip_suffix('"')?;
    let name = name.replace("\"\"", "\"").replace('`', "``");
    Some(format!("`{name}`"))
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The tokens of one `SELECT`.
#[derive(Debug)]
pub(super) struct Statement<'a>(Vec<(Kind, &'a str)>);

impl<'a> Statement<'a> {
    pub(super) fn scan(mut text: &'a str) -> Result<Self, StatementError> {
        if text.len() > MAX_BYTES {
            return Err(StatementError::TooLong);
        }
        let mut tokens = Vec::new();
        while let Some(first) = text.chars().next() {
            let (kind, length) = token(text, first)?;
            let (word, rest) = text.split_at(length);
            tokens.push((kind, if kind == Kind::Blank { " " } else { word }));
            text = rest;
        }
        while matches!(tokens.last(), Some((_, " " | ";"))) {
            tokens.pop();
        }
        let mut depth = 0_usize;
        for (_, word) in &tokens {
            match *word {
                "(" => depth += 1,
                ")" => depth = depth.checked_sub(1).ok_or(StatementError::Unmatched(')'))?,
                ";" => return Err(StatementError::NotSelect),
                _ => {}
            }
        }
        if depth > 0 {
            return Err(StatementError::Unmatched('('));
        }
        let first = tokens.iter().find(|(kind, _)| *kind == Kind::Word);
        match first.map(|(_, word)| word.to_ascii_lowercase()).as_deref() {
            Some("select" | "with") => Ok(Self(tokens)),
            _ => Err(StatementError::NotSelect),
        }
    }

    /// The lowercased words, including all table names.
    pub(super) fn words(&self) -> BTreeSet<String> {
        let words = self.0.iter().filter(|(kind, _)| *kind == Kind::Word);
        words
            .map(|(_, word)| word.trim_matches(['"', '`']).to_ascii_lowercase())
            .collect()
    }

    /// Rewrites the statement with the dialect's placeholders and quotes. Also returns the values to bind, in order of
    /// first use.
    pub(super) fn render<'v>(
        &self,
        dialect: Dialect,
        values: &'v [SqlValue],
    ) -> Result<(String, Vec<&'v SqlValue>), StatementError> {
        let (mut text, mut bound) = (String::new(), Vec::new());
        let mut used = BTreeSet::new();
        // A value that is used twice gets the same placeholder both times. Otherwise PostgreSQL would not recognize an
        // expression in `SELECT` as the same one in `GROUP BY`.
        let mut places = BTreeMap::new();
        let mut is_numbered = None;
        for (kind, word) in &self.0 {
            if *kind != Kind::Placeholder {
                let requoted = match dialect {
                    Dialect::Sqlite => in_backticks(word),
                    Dialect::Postgres => None,
                };
                text.push_str(requoted.as_deref().unwrap_or(*word));
                continue;
            }
            let number = word[1..].parse::<usize>().ok();
            if *is_numbered.get_or_insert(number.is_some()) != number.is_some() {
                return Err(StatementError::MixedPlaceholders);
            }
            let number = number.unwrap_or(used.len() + 1);
            let value = number.checked_sub(1).and_then(|at| values.get(at));
            let value = value.ok_or(StatementError::Unbound(number))?;
            used.insert(number);
            // Write a literal `NULL`, because PostgreSQL requires a type for a null parameter.
            if *value == SqlValue::Null {
                text.push_str(" NULL ");
                continue;
            }
            let place = *places.entry(number).or_insert_with(|| {
                bound.push(value);
                bound.len()
            });
            let sign = match dialect {
                Dialect::Sqlite => '?',
                Dialect::Postgres => '$',
            };
            text.push_str(&format!(" {sign}{place} "));
        }
        match (1..=values.len()).find(|number| !used.contains(number)) {
            Some(number) => Err(StatementError::Unused(number)),
            None => Ok((text, bound)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(text: &str, values: &[SqlValue]) -> Result<(String, usize), StatementError> {
        let (text, bound) = Statement::scan(text)?.render(Dialect::Postgres, values)?;
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok((words.join(" "), bound.len()))
    }

    #[test]
    fn strings_and_comments_hold_no_placeholders_or_names() {
        let text = "SELECT 'it''s ?; (a' /* b? */ FROM \"C\" WHERE é=? -- d;'\n ; ";
        let rendered = render(text, &[SqlValue::Integer(1)]).unwrap();
        let expected = "SELECT 'it''s ?; (a' FROM \"C\" WHERE é= $1";
        assert_eq!(rendered, (expected.to_owned(), 1));
        let words = Statement::scan(text).unwrap().words();
        assert_eq!(Vec::from_iter(words), ["c", "from", "select", "where", "é"]);
    }

    #[test]
    fn sqlite_gets_quoted_names_in_backticks() {
        let statement = Statement::scan(r#"select t."from", '"a"' as "b""c`d" from `t`"#).unwrap();
        let (text, _) = statement.render(Dialect::Sqlite, &[]).unwrap();
        assert_eq!(text, r#"select t.`from`, '"a"' as `b"c``d` from `t`"#);
    }

    #[test]
    fn a_numbered_value_may_be_used_twice_and_null_is_not_bound() {
        let values = [SqlValue::Null, SqlValue::Integer(1)];
        let rendered = render("select ?2, $1, $2", &values).unwrap();
        assert_eq!(rendered, ("select $1 , NULL , $1".to_owned(), 1));
    }

    #[test]
    fn anything_but_one_whole_select_is_refused() {
        let long = format!("select {}", "1".repeat(MAX_BYTES));
        for (text, error) in [
            ("", StatementError::NotSelect),
            ("delete from a", StatementError::NotSelect),
            ("select ?; select 2", StatementError::NotSelect),
            ("select ?) x, (select 2", StatementError::Unmatched(')')),
            ("select (?", StatementError::Unmatched('(')),
            ("select ?, 'a", StatementError::Unmatched('\'')),
            ("select ? /*/", StatementError::Unmatched('/')),
            ("select ?, ?1", StatementError::MixedPlaceholders),
            ("select ?, ?", StatementError::Unbound(2)),
            ("select $0", StatementError::Unbound(0)),
            ("select 1", StatementError::Unused(1)),
            (long.as_str(), StatementError::TooLong),
        ] {
            assert_eq!(render(text, &[SqlValue::Integer(1)]), Err(error));
        }
    }
}
