//! Rows, permissions and callers as drawn from a seed, and the plain rule for who sees which row.

use std::fmt;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

/// Three views with equal rows. `bills` links to `copies`, and `folded` stores none.
pub(super) const MODULE: &str = r#"
const schema = {type: "object", properties: {row: {type: "string"}}, required: ["row"]};
const columns = {
  id: "text", payer: "text", payee: {type: "text", nullable: true}, branch: "integer", paid: "boolean", rate: "float",
  due: "time", tags: "list", extra: "json", secret: {type: "text", hidden: true}, parent: "text", round: "integer",
};
const row = (state) => JSON.parse(state.row, (name, value) => (name === "due" ? Date.parse(value) : value));
const view = {from: "bill", key: "id", columns, row};
export default {
  api: 3,
  aggregates: {bill: {
    initial: {row: ""},
    commands: {Put: {schema, decide: (_state, data) => [{type: "Put", data}]}},
    events: {Put: {schema, evolve: (_state, data) => data}},
  }},
  views: {
    bills: {...view, links: {next: {column: "parent", view: "copies"}}},
    copies: view,
    folded: {...view, onDemand: true},
  },
};"#;

const IDS: [&str; 8] = [
    "ada-1", "ada-2", "adam-1", "bob-1", "bob-2", "zoe-1", "007", "7",
];
const PEOPLE: [&str; 6] = ["ada", "Ada", "adam", "zoe", "7", "007"];
const TIMES: [&str; 2] = ["2027-01-01T00:00:00Z", "2028-01-01T00:00:00Z"];

/// Each column, with texts that its values have and texts that only resemble them. No view has `absent`.
const COLUMNS: [(&str, &[&str]); 11] = [
    ("id", &IDS),
    ("payer", &PEOPLE),
    ("payee", &PEOPLE),
    ("branch", &["7", "007", "70", "0", "-0", "7.0", "ada"]),
    ("paid", &["true", "false", "TRUE", "1"]),
    ("rate", &["1.5", "1.50", "7.0", "7", "ada"]),
    ("due", &[TIMES[0], TIMES[1], "2027-01-01T01:00:00+01:00"]),
    ("tags", &PEOPLE),
    ("extra", &PEOPLE),
    ("secret", &PEOPLE),
    ("absent", &PEOPLE),
];

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

/// One row for each id, as an answer shows it. `round` makes it differ from the row of another round.
pub(super) fn draw_rows(rng: &mut StdRng, round: u32) -> Vec<Value> {
    let row = |id: &str| {
        let tags = PEOPLE.into_iter().filter(|_| rng.random_bool(0.3));
        let tags: Vec<&str> = tags.collect();
        json!({
            "id": id,
            "payer": pick(rng, &PEOPLE),
            "payee": rng.random_bool(0.8).then(|| pick(rng, &PEOPLE)),
            "branch": pick(rng, &[0, 7, 70]),
            "paid": rng.random_bool(0.5),
            "rate": pick(rng, &[1.5, 7.0]),
            "due": pick(rng, &TIMES),
            "tags": tags,
            "extra": pick(rng, &PEOPLE),
            "secret": pick(rng, &PEOPLE),
            "parent": pick(rng, &IDS),
            "round": round,
        })
    };
    IDS.map(row).into()
}

/// The text of a value, without the quotes of JSON.
pub(super) fn text_of(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

#[derive(Debug, Clone)]
pub(super) enum Pattern {
    Subject,
    /// `{subject}-*`.
    SubjectPrefix,
    /// A claim with these values.
    Claim(Vec<&'static str>),
    Text(&'static str),
    Prefix(&'static str),
}

/// A permission for a view; without a filter, for all its rows.
#[derive(Debug, Clone)]
pub(super) struct Permission {
    pub(super) view: &'static str,
    pub(super) filter: Option<(&'static str, Pattern)>,
}

impl Permission {
    fn draw(rng: &mut StdRng) -> Self {
        let view = pick(rng, &["bills", "bills", "*", "*", "copies", "folded"]);
        // The first columns are those that queries filter by.
        let most = pick(rng, &[4, COLUMNS.len()]);
        let (column, texts) = pick(rng, &COLUMNS[..most]);
        let pattern = match rng.random_range(0..6) {
            0 | 1 if column == "id" => Pattern::SubjectPrefix,
            0 | 1 => Pattern::Subject,
            2 => Pattern::Claim(vec![pick(rng, texts), pick(rng, texts)]),
            3 => Pattern::Prefix(&pick(rng, texts)[..1]),
            _ => Pattern::Text(pick(rng, texts)),
        };
        let filter = rng.random_bool(0.95).then_some((column, pattern));
        Self { view, filter }
    }

    fn covers(&self, view: &str) -> bool {
        self.view == "*" || self.view == view
    }

    fn shows(&self, subject: &str, row: &Value) -> bool {
        let Some((column, pattern)) = &self.filter else {
            return true;
        };
        let texts: Vec<String> = match (*column, &row[*column]) {
            ("extra" | "secret", _) | (_, Value::Null) => Vec::new(),
            (_, Value::Array(items)) => items.iter().map(text_of).collect(),
            (_, value) => vec![text_of(value)],
        };
        let is_text = ["id", "payer", "payee", "tags"].contains(column);
        texts.iter().any(|text| match pattern {
            Pattern::Subject => text == subject,
            Pattern::SubjectPrefix => text.starts_with(&format!("{subject}-")),
            Pattern::Claim(values) => values.contains(&text.as_str()),
            Pattern::Text(own) => text == own,
            Pattern::Prefix(prefix) => is_text && text.starts_with(prefix),
        })
    }

    /// As written in a policy. A claim is named after the permission's place in its role.
    fn written(&self, place: usize) -> String {
        let view = self.view;
        let Some((column, pattern)) = &self.filter else {
            return format!("view:{view}");
        };
        let value = match pattern {
            Pattern::Subject => "{subject}".to_owned(),
            Pattern::SubjectPrefix => "{subject}-*".to_owned(),
            Pattern::Claim(_) => format!("{{claim:c{place}}}"),
            Pattern::Text(text) => (*text).to_owned(),
            Pattern::Prefix(prefix) => format!("{prefix}*"),
        };
        format!("view:{view}?{column}={value}")
    }
}

#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) subject: &'static str,
    pub(super) permissions: Vec<Permission>,
}

impl Caller {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        Self {
            subject: pick(rng, &PEOPLE),
            permissions: (0..3).map(|_| Permission::draw(rng)).collect(),
        }
    }

    /// The same caller with only its first permission, then with the first two, and so on.
    pub(super) fn stages(&self) -> Vec<Self> {
        let stage = |count: usize| Self {
            subject: self.subject,
            permissions: self.permissions[..count].to_vec(),
        };
        (1..=self.permissions.len()).map(stage).collect()
    }

    /// A permission on a column that the views hide or lack grants nothing.
    pub(super) fn may_ask(&self, view: &str) -> bool {
        let is_void = |it: &Permission| matches!(it.filter, Some(("secret" | "absent", _)));
        let mut permissions = self.permissions.iter();
        permissions.any(|it| it.covers(view) && !is_void(it))
    }

    pub(super) fn sees(&self, view: &str, row: &Value) -> bool {
        let mut permissions = self.permissions.iter();
        permissions.any(|it| it.covers(view) && it.shows(self.subject, row))
    }

    pub(super) fn allow(&self) -> Vec<String> {
        let permissions = self.permissions.iter().enumerate();
        permissions.map(|(place, it)| it.written(place)).collect()
    }

    /// The token's claims, as an inline table of TOML.
    pub(super) fn claims(&self) -> String {
        let mut claims = Vec::new();
        for (place, permission) in self.permissions.iter().enumerate() {
            if let Some((_, Pattern::Claim(values))) = &permission.filter {
                claims.push(format!("c{place} = {values:?}"));
            }
        }
        format!("{{ {} }}", claims.join(", "))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (subject, allow, claims) = (self.subject, self.allow(), self.claims());
        write!(f, "{subject:?} with {allow:?} and the claims {claims}")
    }
}
