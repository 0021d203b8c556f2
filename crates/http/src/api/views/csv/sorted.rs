//! Makes a sorted download complete. Its pages are separate snapshots, so a row whose sort value changes meanwhile may
//! be on two of them, or on none. So no key is written twice, and a second pass, in the order of the keys, appends the
//! rows that the first has missed.

use std::collections::HashSet;

use http::request::Parts;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_projection::{Pairs, ReportKind, listed};
use xxhash_rust::xxh3::xxh3_128;

use super::Object;
use crate::api::app::App;
use crate::api::views::set_parameter;
use crate::request::buffers::Reservation;
use crate::response::problem::Problem;

/// The memory of one key's hash, in a set that may be half empty.
const KEY_BYTES: usize = 2 * size_of::<u128>();

pub(super) struct Sorted {
    key: String,
    /// Whether the key is read although the client did not ask for it.
    is_key_added: bool,
    written: HashSet<u128>,
    memory: Reservation,
    /// The request for the first page of the second pass, until that begins.
    pub(super) second_pass: Option<Parts>,
}

impl Sorted {
    /// Returns `None` unless the query asks for all rows in another order than by key. Adds the key to the columns that
    /// `parts` asks for.
    pub(super) fn of(
        app: &App,
        view: &str,
        pairs: &Pairs<'_>,
        parts: &mut Parts,
    ) -> Result<Option<Self>, Problem> {
        let is_part = |name: &str| matches!(name, "limit" | "cursor" | "page[offset]");
        let Some(key) = app.served().view_keys.get(view).cloned() else {
            return Ok(None);
        };
        let sort = listed(pairs, "sort");
        if sort
            .first()
            .is_none_or(|it| it.trim_start_matches('-') == key)
            || ReportKind::of(pairs).is_some()
            || pairs.iter().any(|(name, _)| is_part(name))
        {
            return Ok(None);
        }
        let fields = listed(pairs, "page[fields]");
        let is_key_added = !fields.is_empty() && !fields.contains(&&*key);
        if is_key_added {
            let fields = format!("{key},{}", fields.join(","));
            let fields = utf8_percent_encode(&fields, NON_ALPHANUMERIC);
            set_parameter(parts, "page[fields]", &fields.to_string())?;
        }
        let mut second_pass = parts.clone();
        set_parameter(&mut second_pass, "sort", &key)?;
        Ok(Some(Self {
            key,
            is_key_added,
            written: HashSet::new(),
            memory: app.buffers.begin(),
            second_pass: Some(second_pass),
        }))
    }

    /// Removes the rows that were written before, and a key that the client did not ask for.
    pub(super) fn retain_new(&mut self, rows: &mut Vec<Object<'_>>) -> Result<(), Problem> {
        rows.retain_mut(|row| {
            let key = match self.is_key_added {
                true => row.remove(&*self.key),
                false => row.get(&*self.key).copied(),
            };
            key.is_none_or(|key| self.written.insert(xxh3_128(key.get().as_bytes())))
        });
        self.memory.grow(rows.len() * KEY_BYTES)
    }
}
