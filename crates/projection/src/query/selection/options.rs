//! Parses the `page[...]` parameters, which control what a response contains but not which rows match.
//!
//! They are written as `page[offset]` and `page[count]`, because plain `offset` and `count` could be column names. A
//! column may still be named `page`, because none of the words in brackets is a filter operator.

use phalanx_actors::projection::Table;

use super::{filtered_column, refused};
use crate::state::error::ViewError;

/// The maximum `page[offset]`. The store has to read every row that it skips.
pub const MAX_OFFSET: u32 = 100_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PageOptions {
    pub(super) offset: Option<u32>,
    count: Option<bool>,
    /// The indexes of the columns to return; empty for all.
    pub(crate) fields: Vec<usize>,
    /// The names of the links to follow.
    pub(crate) links: Vec<String>,
}

impl PageOptions {
    /// Parses a `page[...]` parameter, or returns `false` if `name` is not one. `page[fields]` and `page[with]` may be
    /// repeated.
    pub(super) fn add(
        &mut self,
        table: &Table,
        name: &str,
        value: &str,
    ) -> Result<bool, ViewError> {
        let must_be = |what: &str| refused(name, format!("`{name}` must be {what}"));
        let is_repeated = match name {
            "page[offset]" => {
                let digits = value.bytes().all(|b| b.is_ascii_digit());
                let offset = value.parse::<u32>().ok();
                let offset = offset.filter(|offset| digits && *offset <= MAX_OFFSET);
                let offset = offset.ok_or_else(|| {
                    must_be(&format!(
                        "a whole number from 0 to {MAX_OFFSET}; use a cursor to go further"
                    ))
                })?;
                self.offset.replace(offset).is_some()
            }
            "page[count]" => {
                let count = value
                    .parse::<bool>()
                    .map_err(|_| must_be("true or false"))?;
                self.count.replace(count).is_some()
            }
            "page[fields]" => {
                for column in value.split(',') {
                    self.fields.push(filtered_column(table, name, column)?);
                }
                false
            }
            "page[with]" => {
                for link in value.split(',') {
                    if !table.links().any(|it| it.name == link) {
                        return Err(refused(name, no_link(table, link)));
                    }
                    self.links.push(link.to_owned());
                }
                false
            }
            _ => return Ok(false),
        };
        if is_repeated {
            return Err(refused(
                name,
                format!("query parameter `{name}` appears twice"),
            ));
        }
        Ok(true)
    }

    pub(crate) fn wants_total(&self) -> bool {
        self.count == Some(true)
    }
}

fn no_link(table: &Table, name: &str) -> String {
    let mut known: Vec<&str> = table.links().map(|link| link.name).collect();
    if known.is_empty() {
        known.push("none");
    }
    format!("the view has no link `{name}`; it has {}", known.join(", "))
}
