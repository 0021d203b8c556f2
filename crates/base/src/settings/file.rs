//! Parses a settings file and records the line of every key, without checking which keys exist.
//!
//! Lines and columns start at 1, and columns count characters, as in editors.

use std::io;
use std::path::Path;

use toml_edit::Document;

use super::declaration::join;
use super::error::SettingsError;
use super::origin::Origin;
use super::tree::{self, Node, Tree};
use crate::util::text_file;

/// Parses a file into its top-level entries.
pub(crate) fn read(path: &Path) -> Result<Vec<(String, Tree)>, SettingsError> {
    let text = text_file::read(path).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => SettingsError::Missing {
            path: path.to_owned(),
        },
        _ => SettingsError::Unreadable {
            path: path.to_owned(),
            source,
        },
    })?;
    parse(path, &text)
}

fn parse(path: &Path, text: &str) -> Result<Vec<(String, Tree)>, SettingsError> {
    let document = Document::parse(text).map_err(|error| {
        let (line, column) = position(text, error.span().map_or(text.len(), |span| span.start));
        let mut message = error.message().lines().collect::<Vec<_>>().join(", ");
        if let Some(character) = lookalike_in(text, line) {
            let code = u32::from(character);
            message += &format!(
                "; the line contains U+{code:04X}; replace it with a plain space or quote"
            );
        }
        SettingsError::Syntax {
            path: path.to_owned(),
            line,
            column,
            key: key_in(text, line),
            message,
        }
    })?;
    let place = |byte: usize| Origin::File {
        path: path.to_owned(),
        line: position(text, byte).0,
    };
    let root = tree::from_item(document.as_item(), place(0), &place);
    match root.node {
        Node::Section(entries) => Ok(entries),
        Node::Leaf(_) | Node::List(_) => Ok(Vec::new()),
    }
}

/// Finds a character on this line that only looks like an ASCII space or quote. Text pasted from web pages and word
/// processors often has such characters.
fn lookalike_in(text: &str, line: usize) -> Option<char> {
    let lookalikes = "\u{200b}\u{2018}\u{2019}\u{201c}\u{201d}";
    let mut characters = text
        .lines()
        .nth(line - 1)?
        .chars()
        .take_while(|c| *c != '#');
    characters.find(|c| (c.is_whitespace() && !c.is_ascii()) || lookalikes.contains(*c))
}

/// Line and column of a byte of the text, both from 1.
fn position(text: &str, byte: usize) -> (usize, usize) {
    let before = text.get(..byte).unwrap_or(text);
    let line_start = before.rfind('\n').map_or(0, |end| end + 1);
    let line = before.matches('\n').count() + 1;
    let column = before.get(line_start..).unwrap_or("").chars().count() + 1;
    (line, column)
}

/// Guesses the dotted key that a line of invalid TOML sets.
fn key_in(text: &str, line: usize) -> Option<String> {
    let is_key = |name: &str| {
        let in_key = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
        !name.is_empty() && name.chars().all(in_key)
    };
    let mut lines = text
        .lines()
        .take(line)
        .collect::<Vec<_>>()
        .into_iter()
        .rev();
    let (name, _) = lines.next()?.split_once('=')?;
    let name = Some(name.trim()).filter(|name| is_key(name))?;
    let section = lines
        .filter_map(|line| line.trim_start().strip_prefix('['))
        .filter_map(|header| header.trim_start_matches('[').split(']').next())
        .map(str::trim)
        .find(|section| is_key(section));
    Some(join(section.unwrap_or_default(), name))
}
