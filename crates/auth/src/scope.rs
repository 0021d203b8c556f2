//! Sets of ids, names or values: the result of binding a pattern to a caller.
//!
//! Values are compared literally, so `*` and `/` have no special meaning.

use std::fmt;

/// One alternative of a [`Scope`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    Any,
    Exactly(String),
    Prefix(String),
}

impl Match {
    pub(crate) fn contains(&self, text: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exactly(own) => text == own,
            Self::Prefix(prefix) => text.starts_with(prefix.as_str()),
        }
    }

    /// The key that sorts matches by text, and a prefix before an exact match of the same text. A prefix thus
    /// comes directly before the matches that it covers.
    fn sort_key(&self) -> (&str, bool) {
        match self {
            Self::Any => ("", false),
            Self::Exactly(text) => (text.as_str(), true),
            Self::Prefix(text) => (text.as_str(), false),
        }
    }
}

impl fmt::Display for Match {
    /// Formats the match as a pattern.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (text, is_exact) = self.sort_key();
        write!(f, "{text}{}", if is_exact { "" } else { "*" })
    }
}

/// A union of matches. The default contains nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope(Vec<Match>);

impl FromIterator<Match> for Scope {
    fn from_iter<I: IntoIterator<Item = Match>>(matches: I) -> Self {
        let mut matches: Vec<Match> = matches.into_iter().collect();
        matches.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        matches.dedup_by(|later, kept| kept.contains(later.sort_key().0));
        Self(matches)
    }
}

impl Scope {
    /// Returns the scope's alternatives. They do not overlap, and are sorted by their text.
    pub fn matches(&self) -> &[Match] {
        &self.0
    }

    pub fn contains(&self, text: &str) -> bool {
        self.0.iter().any(|one| one.contains(text))
    }

    /// Whether the scope contains every text that `other` does.
    pub fn includes(&self, other: &Match) -> bool {
        let (text, is_exact) = other.sort_key();
        let mut candidates =
            (self.0.iter()).filter(|it| is_exact || !matches!(it, Match::Exactly(_)));
        candidates.any(|it| it.contains(text))
    }

    pub fn is_all(&self) -> bool {
        matches!(self.0.as_slice(), [Match::Any])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the scope contains `text`. If `text` is `None`, checks whether the scope contains everything.
    pub(super) fn covers(&self, text: Option<&str>) -> bool {
        text.map_or_else(|| self.is_all(), |text| self.contains(text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_match() -> impl Strategy<Value = Match> {
        prop_oneof![
            1 => Just(Match::Any),
            10 => "[ab]{1,3}".prop_map(Match::Exactly),
            10 => "[ab]{1,3}".prop_map(Match::Prefix),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_text_of_any_match_is_in_exactly_one_of_the_union(
            matches in prop::collection::vec(any_match(), 0..6),
            text in "[ab]{0,4}",
        ) {
            let scope: Scope = matches.iter().cloned().collect();
            let expected = matches.iter().any(|one| one.contains(&text));
            let found = scope.matches().iter().filter(|one| one.contains(&text));
            prop_assert_eq!(found.count(), usize::from(expected));
            prop_assert_eq!(scope.is_all(), matches.contains(&Match::Any));
            prop_assert!(scope.matches().is_sorted_by_key(|one| one.sort_key().0.to_owned()));
        }
    }
}
