//! Derives requests from the OpenAPI document.
//!
//! [`Operation::sample`] treats any unknown string as an id. So new routes, parameters and fields are
//! automatically tried with both tenants' ids.

use serde_json::{Value, json};

use crate::http::Request;

/// Begins a placeholder: `<id>`, `<owner>` or `<schedule>`.
const OWN: &str = "<";
/// Begins a placeholder for one of the other tenant's names.
const THEIR: &str = "<their ";
const CURSOR: &str = "[cursor]";
pub const TICKET: &str = "[ticket]";

/// The values of the placeholders.
#[derive(Debug, Default)]
pub struct Names {
    pub owner: String,
    /// An id that exists for every aggregate type.
    pub id: String,
    pub schedule: String,
}

impl Names {
    /// The owner is replaced last, because it is a prefix of the id.
    fn placeholders(&self, start: &str) -> [(String, &str); 3] {
        [
            (format!("{start}schedule>"), self.schedule.as_str()),
            (format!("{start}id>"), self.id.as_str()),
            (format!("{start}owner>"), self.owner.as_str()),
        ]
    }

    fn fill(&self, start: &str, text: &str) -> String {
        let pairs = self.placeholders(start).into_iter();
        pairs.fold(text.to_owned(), |text, (from, to)| text.replace(&from, to))
    }

    /// Replaces these names in a response with placeholders.
    pub fn mask(&self, text: &str) -> String {
        let pairs = self.placeholders(THEIR).into_iter();
        pairs.fold(text.to_owned(), |text, (to, from)| text.replace(from, &to))
    }
}

/// A request with placeholders.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    pub method: String,
    pub target: String,
    header: Option<(String, String)>,
    body: Option<String>,
}

impl Probe {
    pub fn has_their_target(&self) -> bool {
        self.target.contains(THEIR)
    }

    pub fn has_their_names(&self) -> bool {
        let header = self.header.iter().map(|(_, value)| value);
        self.has_their_target() || header.chain(&self.body).any(|it| it.contains(THEIR))
    }

    pub fn filled(&self, own: &Names, theirs: &Names) -> Self {
        let fill = |text: &str| own.fill(OWN, &theirs.fill(THEIR, text));
        let header = self.header.as_ref();
        Self {
            method: self.method.clone(),
            target: fill(&self.target),
            header: header.map(|(name, value)| (name.clone(), fill(value))),
            body: self.body.as_deref().map(fill),
        }
    }

    pub fn request(&self) -> Request {
        let mut request = Request::new(&self.method, &self.target);
        if let Some((name, value)) = &self.header {
            request = request.header(name, value);
        }
        if let Some(body) = &self.body {
            request = request.header("Content-Type", "application/json");
            request = request.body(body.as_str());
        }
        request
    }

    /// Wraps this command in a one-item batch or transaction.
    pub fn as_item_of(&self, target: &str) -> Option<Self> {
        let path = self.target.strip_prefix("/v1/aggregates/")?;
        let [kind, id, "commands", command] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let body: Value = serde_json::from_str(self.body.as_ref()?).unwrap();
        let item =
            json!({"aggregate_type": kind, "aggregate_id": id, "command": command, "body": body});
        Some(Self {
            target: target.to_owned(),
            body: Some(json!({"commands": [item]}).to_string()),
            ..self.clone()
        })
    }

    fn with(mut self, parameter: &Value, value: &str) -> Self {
        let name = parameter["name"].as_str().unwrap();
        match parameter["in"].as_str().unwrap() {
            "path" => self.target = self.target.replace(&format!("{{{name}}}"), value),
            "header" => self.header = Some((name.to_owned(), value.to_owned())),
            "query" => {
                let separator = if self.target.contains('?') { '&' } else { '?' };
                self.target = format!("{}{separator}{name}={value}", self.target);
            }
            other => panic!("{name} is a parameter in the {other}"),
        }
        self
    }
}

/// A method and path in the OpenAPI document.
#[derive(Clone, Copy)]
pub struct Operation<'a> {
    pub id: &'a str,
    pub method: &'a str,
    pub template: &'a str,
    declared: &'a Value,
    document: &'a Value,
    /// See [`Self::with_values`].
    values: &'a Value,
}

impl<'a> Operation<'a> {
    /// Lists reads first, so that no write runs between two compared reads.
    pub fn all(document: &'a Value) -> Vec<Self> {
        let mut all = Vec::new();
        for (template, item) in document["paths"].as_object().unwrap() {
            for (method, declared) in item.as_object().unwrap() {
                all.push(Self {
                    id: declared["operationId"].as_str().unwrap(),
                    method,
                    template,
                    declared,
                    document,
                    values: &Value::Null,
                });
            }
        }
        all.sort_by_key(|it| !it.is_read());
        all
    }

    /// Takes parameters and fields from this object, where it has them. A key is a name, or `OPERATION_ID NAME` for one
    /// operation. The name of a whole body is `body`.
    pub fn with_values(self, values: &'a Value) -> Self {
        Self { values, ..self }
    }

    pub fn is_read(&self) -> bool {
        self.method == "get"
    }

    pub fn is_stream(&self) -> bool {
        self.declared["responses"]["200"]["content"]["text/event-stream"].is_object()
    }

    pub fn is_public(&self) -> bool {
        self.declared["security"] == json!([])
    }

    /// A minimal request with the tenant's own names.
    pub fn own(&self) -> Probe {
        let body = self.declared["requestBody"]["content"]["application/json"].get("schema");
        let bare = Probe {
            method: self.method.to_uppercase(),
            target: self.template.to_owned(),
            header: None,
            body: body.map(|schema| self.sample("body", schema).to_string()),
        };
        let required = self.parameters(true).into_iter();
        required.fold(bare, |probe, (parameter, value)| {
            probe.with(parameter, &value)
        })
    }

    /// [`Self::own`] with a name of the other tenant in the target, or in one field of the body.
    pub fn foreign(&self) -> Vec<Probe> {
        let own = self.own();
        let mut probes = Vec::new();
        if own.target.contains(OWN) {
            probes.push(Probe {
                target: own.target.replace(OWN, THEIR),
                ..own.clone()
            });
        }
        let body = own.body.as_deref().unwrap_or_default();
        for (at, _) in body.match_indices(OWN) {
            let (before, rest) = body.split_at(at);
            let body = Some(before.to_owned() + &rest.replacen(OWN, THEIR, 1));
            // A command that creates an aggregate needs an unused id.
            let new = format!("<id>-{}-{at}", self.id);
            for target in [own.target.clone(), own.target.replace("<id>", &new)] {
                probes.push(Probe {
                    target,
                    body: body.clone(),
                    ..own.clone()
                });
            }
        }
        probes.dedup();
        probes
    }

    /// One variant of `probe` per optional parameter, filled with the other tenant's names.
    pub fn with_options(&self, probe: &Probe, cursor: Option<&str>) -> Vec<Probe> {
        let with = |(parameter, value): (&Value, String)| {
            let value = match value.as_str() {
                CURSOR => cursor?.to_owned(),
                value => value.replace(OWN, THEIR),
            };
            Some(probe.clone().with(parameter, &value))
        };
        let optional = self.parameters(false).into_iter();
        optional.filter_map(with).collect()
    }

    /// The required or the optional parameters, each with a value.
    fn parameters(&self, required: bool) -> Vec<(&'a Value, String)> {
        let mut found = Vec::new();
        for parameter in self.declared["parameters"].as_array().into_iter().flatten() {
            let parameter = self.resolve(parameter);
            if (parameter["required"] == true) == required {
                let name = parameter["name"].as_str().unwrap();
                found.push((parameter, text_of(&self.sample(name, &parameter["schema"]))));
            }
        }
        found
    }

    fn resolve(&self, value: &'a Value) -> &'a Value {
        match value["$ref"].as_str() {
            Some(reference) => self.resolve(self.document.pointer(&reference[1..]).unwrap()),
            None => value,
        }
    }

    /// A value for a parameter or a field.
    fn sample(&self, name: &str, schema: &'a Value) -> Value {
        let given = self.values.get(format!("{} {name}", self.id));
        if let Some(value) = given.or_else(|| self.values.get(name)) {
            return value.clone();
        }
        let text = match name {
            "owner" => "<owner>",
            "schedule_id" => "<schedule>",
            "key" if self.template.contains("/maintenance_jobs/") => "<id>%2Fjob",
            "cursor" => CURSOR,
            "ticket" => TICKET,
            "type" | "aggregate_type" => "account",
            "command" => "Deposit",
            "transaction" => "MoveMoney",
            "view" => "accounts",
            "publication" => "payments",
            "event_type" if self.template.starts_with("/v1/publications/") => "payment.received",
            "event" | "event_type" => "AccountOpened",
            "version" | "rate_percent" => "1",
            "code" if self.template.starts_with("/problems/") => "forbidden",
            "folder" => "app",
            "file" => "main.js",
            "after" => "0:1",
            "sort" => "-id",
            "wait" => "1s",
            // Run scheduled commands at once, so that their changes are observed.
            "delay" => "1ms",
            "at" | "Phalanx-Occurred-At" => "2000-01-01T00:00:00Z",
            "Phalanx-Metadata" => "reason=probe",
            "Phalanx-Justification" => "operator",
            "If-Match" => "\"1\"",
            "If-None-Match" => "*",
            "Prefer" => "return=representation",
            "traceparent" => "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01",
            "modules" => return json!({"shop": "export default {api: 3};"}),
            "queries" => {
                return json!({"all": "/v1/views/accounts?limit=1000", "one": "/v1/views/accounts/<id>"});
            }
            "insert" => return json!([]),
            // A batch needs one of its two lists, so its schema requires neither.
            "body" if self.template == "/v1/commands" && schema["properties"].is_object() => {
                return json!({"commands": self.sample_of_schema(&schema["properties"]["commands"])});
            }
            "commands" if self.template == "/v1/transactions" => {
                return json!([
                    {"aggregate_type": "account", "aggregate_id": "<id>", "command": "Deposit", "body": {"amount_cents": 1}},
                    {"aggregate_type": "account", "aggregate_id": "<id>-none", "if_match": 0},
                ]);
            }
            _ => return self.sample_of_schema(schema),
        };
        json!(text)
    }

    fn sample_of_schema(&self, schema: &'a Value) -> Value {
        if schema["$ref"] == "#/components/schemas/AnyObject" {
            // The fields of `Deposit`.
            return json!({"amount_cents": 1});
        }
        let schema = self.resolve(schema);
        if let Some(first) = schema["oneOf"].get(0).or_else(|| schema["anyOf"].get(0)) {
            return self.sample_of_schema(first);
        }
        // Use the last variant, since the first is usually the default.
        if let Some(last) = schema["enum"].as_array().and_then(|all| all.last()) {
            return last.clone();
        }
        let kind = &schema["type"];
        match kind.as_str().or_else(|| kind[0].as_str()) {
            Some("integer" | "number") => json!(1),
            Some("boolean") => json!(true),
            Some("array") => json!([self.sample_of_schema(&schema["items"])]),
            Some("object") => {
                let required = schema["required"].as_array().into_iter().flatten();
                let field = |name: &str| self.sample(name, &schema["properties"][name]);
                let names = required.filter_map(Value::as_str);
                Value::Object(names.map(|name| (name.to_owned(), field(name))).collect())
            }
            _ if schema["format"] == "date-time" => json!("2100-01-01T00:00:00Z"),
            _ => json!("<id>"),
        }
    }
}

/// Formats a value for a URL or header.
fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
