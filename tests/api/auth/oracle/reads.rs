//! The ways to read a view. Each reduces its answer to a set of facts, which the model predicts.

use std::collections::BTreeSet;

use harness::http::{Request, Response};
use serde_json::Value;

use super::model::{Caller, text_of};

/// The ids of the rows in an answer, and `ID>ID` for each link that shows a row.
pub(super) type Facts = BTreeSet<String>;

#[derive(Debug, Clone)]
pub(super) enum Read {
    List,
    /// A list with `COLUMN=VALUE`.
    Filtered(&'static str, &'static str),
    /// A view, and a row's key.
    Key(&'static str, String),
    Linked,
    Grouped,
    GroupedByLink,
    Csv,
}

fn link(from: &Value, to: &Value) -> Option<String> {
    Some(format!("{}>{}", from.as_str()?, to.as_str()?))
}

impl Read {
    pub(super) fn all(rows: &[Value]) -> Vec<Self> {
        let mut all = vec![
            Self::List,
            Self::Linked,
            Self::Grouped,
            Self::GroupedByLink,
            Self::Csv,
        ];
        for (column, values) in [
            ("payer", ["ada", "zoe", "007"]),
            ("payee", ["ada", "adam", "7"]),
            ("branch", ["7", "007", "70"]),
            ("id", ["ada-1", "bob-1", "7"]),
        ] {
            all.extend(values.map(|value| Self::Filtered(column, value)));
        }
        for row in rows {
            all.extend(["bills", "folded"].map(|view| Self::Key(view, text_of(&row["id"]))));
        }
        all
    }

    pub(super) fn path(&self) -> String {
        let rest = match self {
            Self::List => "bills?page[count]=true".to_owned(),
            Self::Filtered(column, value) => format!("bills?{column}={value}&page[count]=true"),
            Self::Key(view, key) => format!("{view}/{key}"),
            Self::Linked => "bills?page[with]=next&page[count]=true".to_owned(),
            Self::Grouped => "bills?group[by]=id".to_owned(),
            Self::GroupedByLink => "bills?group[by]=id,next.id".to_owned(),
            Self::Csv => "bills?page[fields]=id".to_owned(),
        };
        format!("/v1/views/{rest}")
    }

    pub(super) fn request(&self) -> Request {
        let request = Request::get(&self.path());
        match self {
            Self::Csv => request.header("Accept", "text/csv"),
            _ => request,
        }
    }

    fn follows_link(&self) -> bool {
        matches!(self, Self::Linked | Self::GroupedByLink)
    }

    /// What the model shows the caller; `None` if it has no permission for one of the views.
    pub(super) fn expected(&self, caller: &Caller, rows: &[Value]) -> Option<Facts> {
        let view = match self {
            Self::Key(view, _) => view,
            _ => "bills",
        };
        if !caller.may_ask(view) || (self.follows_link() && !caller.may_ask("copies")) {
            return None;
        }
        let is_asked = |row: &Value| match self {
            Self::Filtered("branch", value) => row["branch"] == value.parse::<i64>().unwrap(),
            Self::Filtered(column, value) => row[*column] == *value,
            Self::Key(_, key) => row["id"] == *key,
            _ => true,
        };
        let mut facts = Facts::new();
        for row in rows
            .iter()
            .filter(|it| is_asked(it) && caller.sees(view, it))
        {
            facts.insert(text_of(&row["id"]));
            let next = rows.iter().find(|it| it["id"] == row["parent"]).unwrap();
            if self.follows_link() && caller.sees("copies", next) {
                facts.extend(link(&row["id"], &next["id"]));
            }
        }
        Some(facts)
    }

    pub(super) fn outcome(&self, answer: &Response) -> Outcome {
        match (self, answer.status) {
            (Self::Csv, 200) => {
                Outcome::Shown(answer.text().lines().skip(1).map(str::to_owned).collect())
            }
            (_, 200) => self.outcome_of_result(&answer.json()),
            _ => Outcome::of_problem(&answer.json()),
        }
    }

    pub(super) fn outcome_of_result(&self, result: &Value) -> Outcome {
        let items = |name: &str| result[name].as_array().unwrap().iter();
        let pairs: Vec<(&Value, &Value)> = match self {
            Self::Key(..) => vec![(&result["id"], &Value::Null)],
            Self::Grouped | Self::GroupedByLink => items("groups")
                .map(|it| (&it["by"]["id"], &it["by"]["next.id"]))
                .collect(),
            _ => items("rows")
                .map(|it| (&it["id"], &it["next"]["id"]))
                .collect(),
        };
        if result.get("total").is_some_and(|it| *it != pairs.len()) {
            return Outcome::Failed(format!("a wrong total in {result}"));
        }
        let ids = pairs.iter().map(|(id, _)| text_of(id));
        let links = pairs.iter().filter_map(|(id, next)| link(id, next));
        Outcome::Shown(ids.chain(links).collect())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Shown(Facts),
    Forbidden,
    Failed(String),
}

impl Outcome {
    pub(super) fn of_problem(problem: &Value) -> Self {
        match problem["code"].as_str() {
            Some("forbidden") => Self::Forbidden,
            Some("row-not-found") => Self::Shown(Facts::new()),
            _ => Self::Failed(text_of(&problem["detail"])),
        }
    }

    /// Only a filtered list may be refused to a caller with a permission, and only if it would be empty.
    pub(super) fn fits(&self, read: &Read, expected: Option<&Facts>) -> bool {
        match (self, expected) {
            (Self::Shown(facts), Some(expected)) => facts == expected,
            (Self::Forbidden, Some(expected)) => {
                matches!(read, Read::Filtered(..)) && expected.is_empty()
            }
            (Self::Forbidden, None) => true,
            _ => false,
        }
    }

    /// Whether this answer has all that an earlier one had.
    pub(super) fn keeps(&self, earlier: &Self) -> bool {
        match (earlier, self) {
            (Self::Shown(before), Self::Shown(now)) => now.is_superset(before),
            (Self::Shown(_), _) => false,
            _ => true,
        }
    }
}
