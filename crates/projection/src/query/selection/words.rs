//! The filter `[match]`, which ignores accents and takes its last word as a prefix.
//!
//! The index stores each word along with its unaccented spelling (a *variant*). The filter looks up the unaccented
//! spelling, so whether a row matches never depends on other rows.
//!
//! A view built by release 0.4.0 has no variants until it is rebuilt. For such a view, the index is first searched,
//! letter by letter, for the stored spellings of each word. The filter then matches any of those spellings.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::LazyLock;

use phalanx_actors::projection::{ColumnType, TERM_COLUMN, Value, terms_table};
use phalanx_actors::views::quoted;

use super::{Selection, refused};
use crate::query::row_filter::{any_of, upper_bound};
use crate::query::views::Views;
use crate::state::build::Build;
use crate::state::error::ViewError;
use crate::store::database::Connection;
use crate::store::terms::variants::{base, lacks_variants, plain, plain_term};

/// The maximum number of words per query. For views without stored variants, `MAX_SPELLINGS` limits the spellings per
/// word. Each spelling binds up to two values.
pub(super) const MAX_WORDS: usize = 32;
const MAX_SPELLINGS: usize = 256;

/// Every accent and accented letter up to the end of the Unicode block Greek Extended, each with its [`base`].
static ACCENTED: LazyLock<Vec<(char, Option<char>)>> = LazyLock::new(|| {
    let all = ('\u{80}'..='\u{1fff}').map(|it| (it, base(it)));
    all.filter(|(it, base)| *base != Some(*it)).collect()
});

/// A word that a row must contain. Its `Debug` output, taken before `spellings` is filled in, is hashed into cursors,
/// so it must not change between releases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) column: String,
    letters: Vec<char>,
    is_prefix: bool,
    /// The word's spellings. If the word is a prefix, each one is paired with its exclusive upper bound.
    spellings: Vec<(Value, Option<Value>)>,
}

impl Word {
    pub(super) fn new(column: &str, term: &str, is_prefix: bool) -> Self {
        Self {
            column: column.to_owned(),
            letters: term.chars().filter_map(base).collect(),
            is_prefix,
            spellings: Vec::new(),
        }
    }

    /// Renders a query for the keys of the rows that have the word, and appends its parameters to `bound`. `select` is
    /// that query up to its condition.
    pub(super) fn sql<'a>(
        &'a self,
        select: &str,
        as_union: bool,
        bound: &mut Vec<&'a Value>,
    ) -> String {
        let (term, mut conditions) = (quoted(TERM_COLUMN), Vec::new());
        for (spelling, end) in &self.spellings {
            conditions.push(match end {
                Some(_) => format!("({term} >= ? AND {term} < ?)"),
                None => format!("{term} = ?"),
            });
            bound.push(spelling);
            bound.extend(end);
        }
        let condition = match as_union && !conditions.is_empty() {
            true => conditions.join(&format!(" UNION ALL {select} ")),
            false => any_of(&conditions),
        };
        format!("{select} {condition}")
    }

    fn add_spelling(&mut self, spelling: &str) {
        let end = upper_bound(spelling).filter(|_| self.is_prefix);
        self.spellings
            .push((Value::from(spelling), end.map(Value::from)));
    }

    /// Finds the word's stored spellings, up to `MAX_SPELLINGS + 1`.
    async fn spell(
        &mut self,
        mut connection: Connection<'_>,
        build: &Build,
    ) -> Result<(), sqlx::Error> {
        let (side, term) = (
            quoted(&build.stored_as(&terms_table(&self.column))),
            quoted(TERM_COLUMN),
        );
        let seek = format!("SELECT {term} FROM {side} WHERE {term} >= ? ORDER BY {term} LIMIT 1");
        // Prefixes of stored terms, each with the number of letters matched.
        let mut stems: Vec<(String, usize)> = vec![(String::new(), 0)];
        while let Some((stem, letters)) = stems
            .pop()
            .filter(|_| self.spellings.len() <= MAX_SPELLINGS)
        {
            let wanted = self.letters.get(letters).copied();
            if wanted.is_none() {
                self.add_spelling(&stem);
                if self.is_prefix {
                    continue;
                }
            }
            let candidates = continuations(wanted);
            let mut from = Bound::Unbounded;
            while let Some(candidate) = candidates.range((from, Bound::Unbounded)).next() {
                let least = [Value::from(format!("{stem}{candidate}"))];
                let rows = connection
                    .rows(seek.as_str(), &least, &[ColumnType::Text])
                    .await?;
                let Some(Value::Text(found)) = rows.first().and_then(|row| row.first()) else {
                    break;
                };
                let Some(next) = found
                    .strip_prefix(&stem)
                    .and_then(|rest| rest.chars().next())
                else {
                    break;
                };
                if candidates.contains(&next) {
                    stems.push((
                        format!("{stem}{next}"),
                        letters + usize::from(base(next).is_some()),
                    ));
                }
                from = Bound::Excluded(next);
            }
        }
        Ok(())
    }
}

/// The characters that can come next in a stored spelling: `letter`, its accented forms, and any combining accent.
fn continuations(letter: Option<char>) -> BTreeSet<char> {
    let accented = ACCENTED
        .iter()
        .filter(|(_, base)| base.is_none() || *base == letter);
    accented.map(|(it, _)| *it).chain(letter).collect()
}

impl Selection {
    pub(crate) fn needs_spellings(&self) -> bool {
        !self.terms.words.is_empty()
    }
}

impl Views {
    /// Looks up the spellings of each word in the `[match]` filters. `connection` must be in the same read transaction
    /// that will run the query.
    pub(crate) async fn find_spellings(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        selection: &mut Selection,
    ) -> Result<(), ViewError> {
        selection.terms.spellings_as_union = selection.needs_spellings() && !self.is_shared();
        for word in &mut selection.terms.words {
            if !lacks_variants(&build.tables) {
                let spelling = plain(word.letters.iter().copied());
                word.add_spelling(&spelling);
                word.add_spelling(&plain_term(&spelling));
                continue;
            }
            let spelt = word.spell(connection.reborrow(), build).await;
            spelt.map_err(|error| self.store_error(error))?;
            if word.spellings.len() > MAX_SPELLINGS {
                let reason = format!(
                    "a search word matches more than {MAX_SPELLINGS} spellings that differ only in accents; use \
                     `[search]` instead"
                );
                return Err(refused(&format!("{}[match]", word.column), reason));
            }
        }
        Ok(())
    }
}
