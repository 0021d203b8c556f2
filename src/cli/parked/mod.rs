//! What `parked`, `retry` and `skip` have in common for effects, projections, subscriptions and sources: the
//! arguments that select items, and the list.

use std::error::Error;
use std::str::FromStr;

use clap::Args;
use serde_json::{Value, json};

use super::table::{cell, table};

/// The arguments of `retry` and `skip`.
#[derive(Debug, Args)]
pub(super) struct Selection<Id = String>
where
    Id: FromStr + Clone + Send + Sync + 'static,
    Id::Err: Error + Send + Sync,
{
    /// The id, from the first column of `parked`
    #[arg(required_unless_present = "all", value_parser = str::parse::<Id>)]
    pub(super) id: Option<Id>,
    /// Everything that is parked, unless it is being retried
    #[arg(long, conflicts_with = "id")]
    pub(super) all: bool,
}

/// Whose items are listed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Owner {
    Effects,
    Projection,
    Subscription,
    Source,
}

impl Owner {
    /// The field of the node's answer that holds the items.
    fn field(self) -> &'static str {
        match self {
            Self::Effects => "effects",
            Self::Projection | Self::Subscription => "dead_letters",
            Self::Source => "parked",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Effects => "effects",
            Self::Projection => "events",
            Self::Subscription | Self::Source => "messages",
        }
    }

    /// The cursor for the page after this one, if there may be one.
    fn next_cursor(self, page: &Value) -> Option<String> {
        match self {
            Self::Effects => page["next_cursor"].as_str().map(str::to_owned),
            Self::Projection => Some(cell(&page[self.field()].as_array()?.last()?["id"])),
            Self::Subscription | Self::Source => None,
        }
    }

    /// Replaces the number of a view's parked event with its aggregate, because each node numbers those events itself.
    fn with_common_id(self, mut item: Value) -> Value {
        if matches!(self, Self::Projection) {
            let (kind, id) = (cell(&item["aggregate_type"]), cell(&item["aggregate_id"]));
            item["id"] = format!("{kind}/{id}").into();
        }
        item
    }

    /// Says what the item is, unless its id does, and why it is parked.
    fn reason(self, item: &Value) -> String {
        let field = |name: &str| cell(&item[name]);
        let what = match self {
            Self::Source => return field("reason"),
            Self::Effects => format!("{} to {}", field("command"), field("target")),
            Self::Projection | Self::Subscription => format!(
                "{} {} of {}/{}",
                item["event_type"].as_str().unwrap_or("event"),
                field("sequence_number"),
                field("aggregate_type"),
                field("aggregate_id")
            ),
        };
        let state = if item["provisional"] == true {
            " (provisional)"
        } else if item["state"] == "retrying" {
            " (retrying)"
        } else {
            ""
        };
        let reason = Vec::from_iter(field("reason").split_whitespace()).join(" ");
        format!("{what}{state}: {reason}")
    }

    /// Reads every page, and renders the items as a table or as JSON. `read` gets the cursor of each later page.
    pub(super) fn list<E>(
        self,
        as_json: bool,
        read: impl Fn(Option<&str>) -> Result<Value, E>,
    ) -> Result<String, E> {
        let (mut items, mut cursor) = (Vec::new(), None);
        loop {
            let page = read(cursor.as_deref())?;
            let found = page[self.field()].as_array().into_iter().flatten();
            items.extend(found.map(|it| self.with_common_id(it.clone())));
            cursor = self.next_cursor(&page);
            if cursor.is_none() {
                break;
            }
        }
        if as_json {
            return Ok(format!("{}\n", json!({"parked": items})));
        }
        if items.is_empty() {
            return Ok(format!("no parked {}\n", self.noun()));
        }
        let row = |it: &Value| vec![cell(&it["id"]), cell(&it["parked_at"]), self.reason(it)];
        let mut text = String::new();
        table(
            &mut text,
            &["ID", "PARKED AT", "REASON"],
            items.iter().map(row).collect(),
        );
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_goes_on_past_an_empty_page_and_a_reason_stays_on_its_line() {
        let effect =
            json!({"id": "e", "command": "Pay", "target": "wallet/w", "reason": "too\ndeep\u{1b}"});
        let text = Owner::Effects.list::<()>(false, |cursor| match cursor {
            None => Ok(json!({"effects": [], "next_cursor": "c"})),
            Some("c") => Ok(json!({"effects": [effect], "next_cursor": null})),
            Some(_) => Err(()),
        });
        assert_eq!(
            text.unwrap(),
            "ID  PARKED AT  REASON\ne   -          Pay to wallet/w: too deep\\u{1b}\n"
        );
    }
}
