//! Patterns, which form the parts of a permission: text with the placeholders `{subject}` and `{claim:NAME}`,
//! and an optional final `*`.
//!
//! Placeholders are bound to values once, when a caller is created. Invariant: a value never contains the
//! character that follows its placeholder, so under `{claim:tenant}:*` the tenants `acme`, `acme2` and `acme:eu`
//! never share an id. A claim inside a longer pattern never contains `!`, which would select somebody else's
//! partition.

use std::collections::BTreeMap;
use std::fmt;

use phalanx_actors::names::is_valid_id;
use phalanx_base::claim_source::MAX_VALUES;

use super::caller::is_valid_principal;
use super::scope::{Match, Scope};

/// A token's claim values, by the names used in patterns.
pub(crate) type Claims = BTreeMap<String, Vec<String>>;

/// Which part of a permission a pattern fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartKind {
    /// A name that the application's code defines, such as an aggregate type or a command.
    Name,
    /// The id of an aggregate, or the name of a subscription.
    Id,
    /// The value of a field or a column.
    Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    Subject,
    Claim(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pattern {
    /// Literals and placeholders alternate.
    pieces: Vec<Piece>,
    is_prefix: bool,
}

/// The unit in which patterns are compared.
#[derive(Debug, PartialEq, Eq)]
enum Symbol<'a> {
    Character(char),
    /// A placeholder, and the separator that follows it.
    Placeholder(&'a Piece, Option<char>),
}

/// Why a pattern is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum PatternError {
    #[error("a placeholder must be {{subject}} or {{claim:NAME}}")]
    Placeholder,
    #[error("`*` may only appear at the end of a permission's part, as in `acme-*`")]
    Star,
    #[error(
        "a placeholder needs a separator before `*` or another placeholder, as in {{claim:tenant}}:*; otherwise \
         `acme` would also match `acme2`"
    )]
    Separator,
    #[error(
        "a type, command, transaction, view or inbox must be a full name, `*` or a single placeholder"
    )]
    Name,
    #[error(
        "an id must have 1 to 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = - and at most one `!`, with text on \
         both sides"
    )]
    Id,
    #[error(
        "a value must not be empty or `*` alone, contain control characters, or start or end with a space"
    )]
    Value,
}

/// The claims expand a pattern to more values than allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the token's claims expand `{pattern}` to more than {MAX_VALUES} values")]
pub struct TooManyValues {
    pattern: String,
}

/// Why a pattern cannot be bound. No variant holds a claim's value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum BindError {
    #[error(
        "the token's claim `{0}` is missing or invalid: it must be a string of 1 to 255 bytes, an integer, a \
         boolean or a list of those"
    )]
    MissingClaim(String),
    #[error(
        "the value of {placeholder} contains `{separator}`, which the pattern uses as the separator after it"
    )]
    Separator {
        placeholder: String,
        separator: char,
    },
    #[error(
        "the value of {0} contains `!`, which is reserved for separating a partition from the rest of an id"
    )]
    Partition(String),
    #[error(transparent)]
    TooManyValues(TooManyValues),
}

/// Splits `text` at each `separator` outside braces. A claim's name inside braces may be a URL, and so may
/// contain the separator.
pub(super) fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_in_braces = false;
    let splits = |character: char| {
        is_in_braces = character == '{' || (is_in_braces && character != '}');
        character == separator && !is_in_braces
    };
    text.split(splits).collect()
}

impl Piece {
    /// The first piece of a text, and the rest.
    fn parse(text: &str) -> Result<(Self, &str), PatternError> {
        let Some(opened) = text.strip_prefix('{') else {
            let (literal, rest) = text.split_at(text.find('{').unwrap_or(text.len()));
            let is_shell_style = literal.ends_with('$') && !rest.is_empty();
            return match (
                is_shell_style || literal.contains('}'),
                literal.contains('*'),
            ) {
                (true, _) => Err(PatternError::Placeholder),
                (_, true) => Err(PatternError::Star),
                _ => Ok((Self::Text(literal.to_owned()), rest)),
            };
        };
        let (inner, rest) = opened.split_once('}').ok_or(PatternError::Placeholder)?;
        match inner.trim().strip_prefix("claim:").map(str::trim) {
            None if inner.trim() == "subject" => Ok((Self::Subject, rest)),
            Some(name) if is_valid_principal(name) && !name.contains('{') => {
                Ok((Self::Claim(name.to_owned()), rest))
            }
            _ => Err(PatternError::Placeholder),
        }
    }

    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Subject | Self::Claim(_) => None,
        }
    }

    /// The distinct values that this piece expands to.
    fn values<'a>(
        &'a self,
        subject: &'a str,
        claims: &'a Claims,
    ) -> Result<Vec<&'a str>, BindError> {
        let name = match self {
            Self::Text(text) => return Ok(vec![text.as_str()]),
            Self::Subject => return Ok(vec![subject]),
            Self::Claim(name) => name,
        };
        let values = claims.get(name).into_iter().flatten().map(String::as_str);
        let mut values: Vec<&str> = values.filter(|it| is_valid_principal(it)).collect();
        if values.is_empty() {
            return Err(BindError::MissingClaim(name.clone()));
        }
        values.sort_unstable();
        values.dedup();
        Ok(values)
    }
}

impl Pattern {
    /// The pattern `*`, which matches everything.
    pub(super) const ANY: Self = Self {
        pieces: Vec::new(),
        is_prefix: true,
    };

    pub(super) fn parse(text: &str, part_kind: PartKind) -> Result<Self, PatternError> {
        let stem = text.strip_suffix('*');
        let (mut rest, is_prefix) = (stem.unwrap_or(text), stem.is_some());
        let mut pieces = Vec::new();
        while !rest.is_empty() {
            let (piece, after) = Piece::parse(rest)?;
            let is_unseparated = after.starts_with('{') || (after.is_empty() && is_prefix);
            if piece.text().is_none() && is_unseparated {
                return Err(PatternError::Separator);
            }
            pieces.push(piece);
            rest = after;
        }
        let pattern = Self { pieces, is_prefix };
        let (fits, error) = match part_kind {
            PartKind::Name => {
                let is_whole = pattern.pieces.len() + usize::from(is_prefix) == 1;
                (is_whole && pattern.is_id(), PatternError::Name)
            }
            PartKind::Id => (pattern.is_id(), PatternError::Id),
            PartKind::Value => {
                let is_plain = text.trim() == text && !text.contains(char::is_control);
                (is_plain && !pattern.pieces.is_empty(), PatternError::Value)
            }
        };
        if fits { Ok(pattern) } else { Err(error) }
    }

    /// Whether the pattern can match a valid id.
    fn is_id(&self) -> bool {
        let pieces = self.pieces.iter().map(|piece| piece.text().unwrap_or("x"));
        let example: String = pieces.chain(self.is_prefix.then_some("x")).collect();
        is_valid_id(&example)
    }

    /// The pattern's text, if it is a plain literal.
    pub(super) fn constant(&self) -> Option<&str> {
        match self.pieces.as_slice() {
            [piece] if !self.is_prefix => piece.text(),
            _ => None,
        }
    }

    /// Whether this pattern for a name matches `name` for some caller.
    pub(super) fn may_be(&self, name: &str) -> bool {
        self.constant().is_none_or(|own| own == name)
    }

    /// Whether this pattern matches all that `other` does, for every caller.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self == other || (self.is_prefix && other.symbols().starts_with(&self.symbols()))
    }

    /// Whether the pattern depends on the caller.
    pub(super) fn has_placeholder(&self) -> bool {
        self.pieces.iter().any(|piece| piece.text().is_none())
    }

    /// Whether the pattern matches exactly one value per caller.
    pub(super) fn is_single(&self) -> bool {
        !self.is_prefix && self.claim_names().next().is_none()
    }

    pub(super) fn is_one_placeholder(&self) -> bool {
        matches!(self.pieces.as_slice(), [Piece::Subject | Piece::Claim(_)])
    }

    pub(super) fn is_one_claim(&self) -> bool {
        matches!(self.pieces.as_slice(), [Piece::Claim(_)])
    }

    /// Whether both patterns can match the same text with different placeholder values. A pattern that only narrows the
    /// other, as `{claim:tenant}!{subject}` narrows `{claim:tenant}!*`, does not count.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let (a, b) = (self.symbols(), other.symbols());
        let common = a.iter().zip(&b).take_while(|(a, b)| a == b).count();
        let (a, b) = (&a[common..], &b[common..]);
        let varies = |symbol: &Symbol<'_>| matches!(symbol, Symbol::Placeholder(..));
        let (end, other_end) = (self.suffix(), other.suffix());
        a.iter().any(varies)
            && b.iter().any(varies)
            && a.first().into_iter().chain(b.first()).any(varies)
            && (end.ends_with(other_end) || other_end.ends_with(end))
    }

    fn symbols(&self) -> Vec<Symbol<'_>> {
        let mut symbols = Vec::new();
        for (index, piece) in self.pieces.iter().enumerate() {
            match piece.text() {
                Some(text) => symbols.extend(text.chars().map(Symbol::Character)),
                None => symbols.push(Symbol::Placeholder(piece, self.separator_after(index))),
            }
        }
        symbols
    }

    /// The literal suffix of every match.
    fn suffix(&self) -> &str {
        let last = self.pieces.last().filter(|_| !self.is_prefix);
        last.and_then(Piece::text).unwrap_or_default()
    }

    fn separator_after(&self, index: usize) -> Option<char> {
        self.pieces.get(index + 1)?.text()?.chars().next()
    }

    pub(super) fn claim_names(&self) -> impl Iterator<Item = &str> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Claim(name) => Some(name.as_str()),
            Piece::Text(_) | Piece::Subject => None,
        })
    }

    pub(super) fn names_claim(&self, name: &str) -> bool {
        self.claim_names().any(|it| it == name)
    }

    /// Expands the pattern for a caller. The scope is never empty.
    pub(super) fn bind(&self, subject: &str, claims: &Claims) -> Result<Scope, BindError> {
        let mut texts = vec![String::new()];
        for (index, piece) in self.pieces.iter().enumerate() {
            let mut values = piece.values(subject, claims)?;
            if let Some(separator) = self.separator_after(index) {
                values.retain(|value| !value.contains(separator));
                if values.is_empty() {
                    return Err(BindError::Separator {
                        placeholder: piece.to_string(),
                        separator,
                    });
                }
            }
            if matches!(piece, Piece::Claim(_)) && self.pieces.len() > 1 {
                values.retain(|value| !value.contains('!'));
                if values.is_empty() {
                    return Err(BindError::Partition(piece.to_string()));
                }
            }
            if texts.len().saturating_mul(values.len()) > MAX_VALUES {
                let pattern = self.to_string();
                return Err(BindError::TooManyValues(TooManyValues { pattern }));
            }
            let mut longer = Vec::with_capacity(texts.len() * values.len());
            for text in &texts {
                longer.extend(values.iter().map(|value| format!("{text}{value}")));
            }
            texts = longer;
        }
        let matches = texts.into_iter().map(|text| match self.is_prefix {
            true if self.pieces.is_empty() => Match::Any,
            true => Match::Prefix(text),
            false => Match::Exactly(text),
        });
        Ok(matches.collect())
    }
}

impl fmt::Display for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Subject => f.write_str("{subject}"),
            Self::Claim(name) => write!(f, "{{claim:{name}}}"),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for piece in &self.pieces {
            write!(f, "{piece}")?;
        }
        f.write_str(if self.is_prefix { "*" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bind(pattern: &str, subject: &str, values: &[&str]) -> Result<Scope, BindError> {
        let values = values.iter().map(|value| (*value).to_owned()).collect();
        let claims = Claims::from([("t".to_owned(), values)]);
        let pattern = Pattern::parse(pattern, PartKind::Id).unwrap();
        pattern.bind(subject, &claims)
    }

    #[test]
    fn what_is_no_pattern_is_refused_with_its_cause() {
        for (text, part_kind, error) in [
            ("{claim:t}*", PartKind::Id, PatternError::Separator),
            ("{subject}*", PartKind::Value, PatternError::Separator),
            (
                "{claim:t}{subject}:*",
                PartKind::Id,
                PatternError::Separator,
            ),
            ("*:{subject}", PartKind::Id, PatternError::Star),
            ("a**", PartKind::Id, PatternError::Star),
            ("{tenant}", PartKind::Id, PatternError::Placeholder),
            ("{claim:}", PartKind::Id, PatternError::Placeholder),
            ("{claim:t", PartKind::Id, PatternError::Placeholder),
            ("{claim:{subject}}", PartKind::Id, PatternError::Placeholder),
            ("subject}", PartKind::Value, PatternError::Placeholder),
            ("${subject}", PartKind::Value, PatternError::Placeholder),
            ("acc*", PartKind::Name, PatternError::Name),
            ("a-{subject}", PartKind::Name, PatternError::Name),
            ("", PartKind::Name, PatternError::Name),
            ("", PartKind::Id, PatternError::Id),
            ("..", PartKind::Id, PatternError::Id),
            ("{subject}#*", PartKind::Id, PatternError::Id),
            ("{claim:t}!", PartKind::Id, PatternError::Id),
            ("!*", PartKind::Id, PatternError::Id),
            ("a!{claim:t}!*", PartKind::Id, PatternError::Id),
            ("", PartKind::Value, PatternError::Value),
            ("*", PartKind::Value, PatternError::Value),
            (" {subject}", PartKind::Value, PatternError::Value),
        ] {
            assert_eq!(Pattern::parse(text, part_kind), Err(error), "{text}");
        }
    }

    #[test]
    fn a_value_is_text_and_never_a_pattern() {
        let scope = bind("{claim:t}", "ada", &["*", "a*", "{subject}"]).unwrap();
        assert!(scope.contains("*") && scope.contains("a*") && scope.contains("{subject}"));
        assert!(!scope.contains("ab") && !scope.contains("ada") && !scope.is_all());
        assert!(!bind("{claim:t}:*", "ada", &["*"]).unwrap().contains("b:1"));
    }

    #[test]
    fn an_unusable_value_binds_nothing() {
        let missing = Err(BindError::MissingClaim("t".to_owned()));
        assert_eq!(bind("{claim:t}:*", "ada", &[]), missing);
        assert_eq!(bind("{claim:t}:*", "ada", &["", "a\0"]), missing);
        for pattern in ["{claim:t}:*", "{subject}:*", "{subject}:main"] {
            let bound = bind(pattern, "acme:eu", &["acme:eu"]);
            assert!(matches!(bound, Err(BindError::Separator { .. })));
        }
        let rest = bind("{claim:t}:*", "ada", &["acme:eu", "", "b"]).unwrap();
        assert_eq!(rest.matches(), [Match::Prefix("b:".to_owned())]);
    }

    #[test]
    fn a_claim_names_a_partition_only_as_a_whole_id() {
        let own = bind("{claim:t}!*", "ada", &["acme", "globex!eu"]).unwrap();
        assert_eq!(own.matches(), [Match::Prefix("acme!".to_owned())]);
        for pattern in ["{claim:t}:*", "{claim:t}~main", "a{claim:t}"] {
            let refused = Err(BindError::Partition("{claim:t}".to_owned()));
            assert_eq!(bind(pattern, "ada", &["globex!eu"]), refused, "{pattern}");
        }
        let listed = bind("{claim:t}", "ada", &["acme!a-1"]).unwrap();
        assert!(listed.contains("acme!a-1"));
        let prefixed = bind("{subject}~*", "bank!ada", &[]).unwrap();
        assert!(prefixed.contains("bank!ada~rent"));
    }

    #[test]
    fn lists_multiply_up_to_the_limit() {
        let numbers: Vec<String> = (0..=MAX_VALUES).map(|n| n.to_string()).collect();
        let numbers: Vec<&str> = numbers.iter().map(String::as_str).collect();
        for (pattern, most) in [("{claim:t}:*", MAX_VALUES), ("{claim:t}:{claim:t}", 16)] {
            let scope = bind(pattern, "ada", &numbers[..most]).unwrap();
            assert_eq!(scope.matches().len(), MAX_VALUES);
            let over = bind(pattern, "ada", &numbers[..=most]);
            assert!(matches!(over, Err(BindError::TooManyValues(_))));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn two_tenants_never_share_an_id(
            pattern in prop::sample::select(vec![
                "{claim:t}", "{claim:t}:*", "a{claim:t}::*", "{claim:t}:{subject}", "{subject}:{claim:t}:*",
            ]),
            tenants in prop::array::uniform2("[a:*]{0,3}"),
            subjects in prop::array::uniform2("[a:]{1,3}"),
            end in "[a:]{0,3}",
        ) {
            let [own, other] = [0, 1].map(|n| {
                bind(pattern, &subjects[n], &[tenants[n].as_str()]).unwrap_or_default()
            });
            for one in own.matches() {
                let id = match one {
                    Match::Any => end.clone(),
                    Match::Exactly(id) => id.clone(),
                    Match::Prefix(prefix) => format!("{prefix}{end}"),
                };
                prop_assert!(tenants[0] == tenants[1] || !other.contains(&id));
            }
        }
    }
}
