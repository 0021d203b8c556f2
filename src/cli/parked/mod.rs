//! `parked`, `retry` and `skip`, for effects, projections, subscriptions and sources alike.

use std::error::Error;
use std::fmt;
use std::str::FromStr;

use clap::Args;
use phalanx_answers::parked::Parked;
use serde::Serialize;
use serde_json::json;

use super::ask::{Failure, Report};
use super::table::{or_dash, table};

/// The arguments of `retry` and `skip`.
#[derive(Debug, Args)]
pub(super) struct Selection<Id = String>
where
    Id: FromStr + Clone + Send + Sync + 'static,
    Id::Err: Error + Send + Sync,
{
    /// The id, from the first column of `parked`
    #[arg(required_unless_present = "all", value_parser = str::parse::<Id>)]
    id: Option<Id>,
    /// Everything that is parked, unless it is being retried
    #[arg(long, conflicts_with = "id")]
    all: bool,
}

/// What to do with a parked item. It is displayed as the last segment of the route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Retry,
    Skip,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Retry => "retry",
            Self::Skip => "skip",
        })
    }
}

/// Some parked items, and the cursor of the next page if there may be one.
pub(super) type Page<Details> = (Vec<Parked<Details>>, Option<String>);

/// The parked items of the effects, or of one view, subscription or source. An implementation knows its family's
/// routes and words.
pub(super) trait ParkedWork {
    /// What the items are called, in the plural.
    const NOUN: &str;
    type Id: FromStr<Err: Error + Send + Sync> + Clone + Send + Sync + 'static;
    type Details: Serialize;

    fn page(&self, cursor: Option<&str>) -> Result<Page<Self::Details>, Failure>;

    /// What an item is, unless its id says so.
    fn subject(details: &Self::Details) -> Option<String>;

    fn resolve(&self, id: &Self::Id, action: Action) -> Result<Report, Failure>;

    fn resolve_all(&self, action: Action) -> Result<Report, Failure>;

    /// Reads every page, and reports the items as one table or one JSON document.
    fn list(&self) -> Result<Report, Failure> {
        let (mut items, mut cursor) = self.page(None)?;
        while let Some(next) = cursor {
            let more;
            (more, cursor) = self.page(Some(&next))?;
            items.extend(more);
        }
        let row = |item: &Parked<Self::Details>| {
            let reason = Vec::from_iter(item.reason.split_whitespace()).join(" ");
            let reason = match Self::subject(&item.details) {
                Some(subject) => format!("{subject}: {reason}"),
                None => reason,
            };
            vec![item.id.clone(), or_dash(item.parked_at), reason]
        };
        let mut text = String::new();
        if items.is_empty() {
            text = format!("no parked {}\n", Self::NOUN);
        } else {
            let rows = items.iter().map(row).collect();
            table(&mut text, &["ID", "PARKED AT", "REASON"], rows);
        }
        // An effect has `id` and `reason` among its details too, and a JSON value keeps one of each.
        let items = serde_json::to_value(items).map_err(|error| Failure::Incomplete {
            why: format!("failed to parse a parked item: {error}"),
            body: None,
        })?;
        Ok(Report::new(text, json!({"parked": items}).to_string()))
    }

    fn retry(&self, selection: &Selection<Self::Id>) -> Result<Report, Failure> {
        match &selection.id {
            Some(id) => self.resolve(id, Action::Retry),
            None => self.resolve_all(Action::Retry),
        }
    }

    fn skip(&self, selection: &Selection<Self::Id>) -> Result<Report, Failure> {
        match &selection.id {
            Some(id) => self.resolve(id, Action::Skip),
            None => self.resolve_all(Action::Skip),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TwoPages;

    impl ParkedWork for TwoPages {
        const NOUN: &str = "effects";
        type Id = String;
        type Details = ();

        fn page(&self, cursor: Option<&str>) -> Result<Page<()>, Failure> {
            let item = Parked {
                id: "e".to_owned(),
                details: (),
                reason: "too\ndeep\u{1b}".to_owned(),
                parked_at: None,
            };
            Ok(match cursor {
                None => (Vec::new(), Some("c".to_owned())),
                Some("c") => (vec![item], None),
                Some(_) => unreachable!(),
            })
        }

        fn subject((): &()) -> Option<String> {
            Some("Pay to wallet/w".to_owned())
        }

        fn resolve(&self, _: &String, _: Action) -> Result<Report, Failure> {
            unreachable!()
        }

        fn resolve_all(&self, _: Action) -> Result<Report, Failure> {
            unreachable!()
        }
    }

    #[test]
    fn the_list_goes_on_past_an_empty_page_and_a_reason_stays_on_its_line() {
        assert_eq!(
            TwoPages.list().unwrap().text,
            "ID  PARKED AT  REASON\ne   -          Pay to wallet/w: too deep\\u{1b}\n"
        );
    }
}
