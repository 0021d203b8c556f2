//! The CSV variants, and their protection against formula injection.
//!
//! A spreadsheet that splits lines at semicolons or tabs does not treat a comma as a separator, and so does not
//! recognize the opening quote that follows one. Any semicolon, tab or line break may therefore start a new cell, even
//! within a quoted field.

use std::fmt::Write as _;

const TAB_OR_LINE_BREAK: [char; 3] = ['\t', '\r', '\n'];

/// The parameter `form` of `text/csv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Escapes formulas, but changes as little as possible, because programs read this format too.
    Default,
    /// Formulas are escaped, and a byte order mark tells Excel the encoding.
    Spreadsheet,
    /// Every value is unchanged.
    Exact,
}

impl Form {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name.trim_matches('"').to_ascii_lowercase().as_str() {
            "spreadsheet" => Some(Self::Spreadsheet),
            "exact" => Some(Self::Exact),
            _ => None,
        }
    }

    /// The response's `Content-Type`.
    pub(super) fn media_type(self) -> &'static str {
        match self {
            Self::Default => "text/csv; charset=utf-8",
            Self::Spreadsheet => "text/csv; charset=utf-8; form=spreadsheet",
            Self::Exact => "text/csv; charset=utf-8; form=exact",
        }
    }

    pub(super) fn byte_order_mark(self) -> &'static str {
        match self {
            Self::Spreadsheet => "\u{feff}",
            Self::Default | Self::Exact => "",
        }
    }

    /// Appends a text as a field, with `'` before whatever could begin a formula.
    pub(super) fn push_text(self, line: &mut String, text: &str) {
        if self == Self::Exact {
            return push_field(line, text, false);
        }
        let trimmed = text.trim_start_matches(is_blank);
        let mut text = self.escape_inner(text, |out, sign| out.extend(['\'', sign]));
        if text.starts_with(TAB_OR_LINE_BREAK) || trimmed.starts_with(|it| self.is_sign(it)) {
            text.insert(0, '\'');
        }
        // Quote the field if the line starts with a negative number. A spreadsheet that splits at semicolons would
        // read the line `-5,1+A1` as one formula with a decimal comma.
        let follows_sign = line.starts_with('-');
        push_field(line, &text, follows_sign);
    }

    /// Appends a JSON value as a field. Formulas are escaped in a way that leaves the parsed JSON value unchanged.
    pub(super) fn push_json(self, line: &mut String, json: &str) {
        if self == Self::Exact {
            return push_field(line, json, false);
        }
        // Replace raw tabs and line breaks, which are mere whitespace in JSON. Any remaining cell separator is
        // then inside a string, where `\u` escapes are valid.
        let json = json.replace(TAB_OR_LINE_BREAK, " ");
        let json = self.escape_inner(&json, |out, sign| {
            write!(out, "\\u{:04x}", u32::from(sign)).ok();
        });
        push_field(line, &json, false);
    }

    /// Escapes each formula character that follows a possible cell separator.
    fn escape_inner(self, text: &str, escape: impl Fn(&mut String, char)) -> String {
        let mut out = String::with_capacity(text.len());
        let mut begins_cell = false;
        for next in text.chars() {
            if begins_cell && self.is_sign(next) {
                escape(&mut out, next);
            } else {
                out.push(next);
            }
            let is_dropped = begins_cell && (next == '"' || is_blank(next));
            begins_cell = is_dropped || next == ';' || TAB_OR_LINE_BREAK.contains(&next);
        }
        out
    }

    /// Whether a formula can begin with this character. Some East Asian locales also accept the full-width signs.
    fn is_sign(self, first: char) -> bool {
        match first {
            '=' | '+' | '-' | '@' => true,
            '\u{ff1d}' | '\u{ff0b}' | '\u{ff0d}' | '\u{ff20}' => self == Self::Spreadsheet,
            _ => false,
        }
    }
}

/// Whether a spreadsheet may ignore this character at the start of a cell: it may trim whitespace, and drop NUL.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || character == '\0'
}

fn push_field(line: &mut String, text: &str, must_quote: bool) {
    // Semicolons and tabs need quotes too, because some spreadsheets also treat them as separators.
    if must_quote || text.is_empty() || text.contains(['"', ',', ';', '\t', '\r', '\n']) {
        write!(line, "\"{}\"", text.replace('"', "\"\"")).ok();
    } else {
        line.push_str(text);
    }
}
