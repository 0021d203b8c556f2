//! Reads the fields of a command's body, so that a grant's conditions can be checked against them.
//!
//! Invariant: for each field read here, the command's JSON parser reads the same value or rejects the body. Fields outside
//! the command's schema are skipped, because the parser may ignore them. An alias cannot override a checked field,
//! because the parser rejects a field that is sent under both its name and an alias.

use std::fmt;

use phalanx_actors::format::variant;
use phalanx_actors::text::as_utf8;
use serde::Deserializer as _;
use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// A body's fields, with the text of each string, integer or boolean.
#[derive(Debug)]
pub struct Fields(Vec<(String, Option<String>)>);

impl Fields {
    /// Parses a body using the command's `schema`. `None` unless it is a JSON object without duplicate fields.
    pub fn read(schema: &Value, body: &[u8]) -> Option<Self> {
        let text = as_utf8(body);
        let mut json = serde_json::Deserializer::from_slice(&text);
        let fields = json.deserialize_map(Reader(declared(schema))).ok()?;
        json.end().ok()?;
        Some(fields)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let (_, text) = self.0.iter().find(|(field, _)| field == name)?;
        text.as_deref()
    }
}

impl FromIterator<(String, String)> for Fields {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(texts: I) -> Self {
        Self(
            texts
                .into_iter()
                .map(|(name, text)| (name, Some(text)))
                .collect(),
        )
    }
}

/// The fields that a command's schema declares. If the command wraps a struct, these are the struct's fields.
pub(super) fn declared(schema: &Value) -> Option<&Map<String, Value>> {
    let wrapped = || {
        let pointer = schema.get("$ref")?.as_str()?.strip_prefix('#')?;
        schema.pointer(pointer)?.get("properties")
    };
    schema.get("properties").or_else(wrapped)?.as_object()
}

struct Reader<'s>(Option<&'s Map<String, Value>>);

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Fields, M::Error> {
        let mut fields: Vec<(String, Option<String>)> = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if !self.0.is_some_and(|declared| declared.contains_key(&name)) {
                map.next_value::<IgnoredAny>()?;
            } else if fields.iter().any(|(earlier, _)| *earlier == name) {
                return Err(M::Error::custom("duplicate field"));
            } else {
                let value: &'de RawValue = map.next_value()?;
                fields.push((name, text_of(value.get())));
            }
        }
        Ok(Fields(fields))
    }
}

fn text_of(json: &str) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Whole {
        number: i128,
    }
    match json.bytes().next()? {
        b'"' => serde_json::from_str(json).ok(),
        b'{' | b'[' | b'n' => None,
        b't' | b'f' => Some(json.to_owned()),
        _ if !json.contains(['.', 'e', 'E']) => Some(json.to_owned()),
        // The command parser reads `100.0` and `1e2` as 100, without rounding.
        _ => variant::parse_object::<Whole>(format!("{{\"number\":{json}}}").as_bytes())
            .ok()
            .map(|whole| whole.number.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use schemars::{JsonSchema, schema_for};
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    /// As lenient as a command can be.
    #[derive(Debug, Deserialize, JsonSchema)]
    struct Payment {
        #[serde(default, alias = "source")]
        from: Option<String>,
        #[serde(default)]
        cents: i64,
    }

    #[derive(Debug, Deserialize)]
    enum Command {
        Pay(Payment),
    }

    fn read(body: &[u8], name: &str) -> Option<String> {
        let payment = schema_for!(Payment).to_value();
        let schema = json!({"$ref": "#/$defs/Payment", "$defs": {"Payment": payment}});
        Fields::read(&schema, body)?.get(name).map(str::to_owned)
    }

    #[test]
    fn a_field_is_read_in_each_of_its_spellings() {
        for body in [
            r#"{"from":"ada"}"#,
            "\u{feff} {\r\n \"from\" : \"ada\" }\n",
            r#"{"\u0066rom":"\u0061da"}"#,
            r#"{"note":{"from":"bob"},"note":1,"from":"ada"}"#,
        ] {
            let from = read(body.as_bytes(), "from");
            assert_eq!(from.as_deref(), Some("ada"), "{body}");
        }
        for number in ["100", "100.0", "1e2", "1000E-1", "\"100\""] {
            let cents = read(format!("{{\"cents\":{number}}}").as_bytes(), "cents");
            assert_eq!(cents.as_deref(), Some("100"), "{number}");
        }
    }

    #[test]
    fn what_is_in_doubt_has_no_value() {
        for (body, name) in [
            (r#"{"from":"ada","from":"ada"}"#, "from"),
            (r#"{"from":"ada"} {}"#, "from"),
            (r#"{"from":["ada"]}"#, "from"),
            (r#"{"from":null}"#, "from"),
            (r#"{"source":"ada"}"#, "from"),
            (r#"["ada",1]"#, "from"),
            ("from=ada", "from"),
            (r#"{"form":"ada","from":"bob"}"#, "form"),
            (r#"{"cents":100.5}"#, "cents"),
            (r#"{"cents":100.00000000000000000001}"#, "cents"),
        ] {
            assert_eq!(read(body.as_bytes(), name), None, "{body}");
        }
    }

    fn member() -> impl Strategy<Value = &'static str> {
        prop::sample::select(vec![
            r#""from":"ada""#,
            r#""from":"bob""#,
            r#""\u0066rom":"b\u006fb""#,
            r#""from":null"#,
            r#""source":"bob""#,
            r#""From":"bob""#,
            r#""note":{"from":"bob"}"#,
            r#""note":"\",\"from\":\"bob""#,
            r#""cents":7"#,
            r#""cents":8.0"#,
            r#""cents":9007199254740993.0"#,
        ])
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_value_is_the_one_that_the_command_gets(
            members in prop::collection::vec(member(), 0..4),
            encoding in 0..3_u8,
        ) {
            let text = format!("{{{}}}", members.join(","));
            let marked = format!("\u{feff}{text}");
            let body: Vec<u8> = match encoding {
                0 => text.into_bytes(),
                1 => marked.into_bytes(),
                _ => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            };
            if let Ok(Command::Pay(payment)) = variant::exact::parse_variant::<Command>("Pay", &body) {
                let is_aliased = members.iter().any(|member| member.contains("source"));
                prop_assert_eq!(read(&body, "from"), payment.from.filter(|_| !is_aliased));
                let cents = (payment.cents != 0).then(|| payment.cents.to_string());
                prop_assert_eq!(read(&body, "cents"), cents);
            }
        }
    }
}
