//! Removes the values from a schema's complaint about a command that the application's code has built. The code may have
//! taken them from a state that the caller cannot read.
//!
//! These functions read the complaint's text, because that is all that a parked effect stores, and that members exchange.

/// How a complaint about a transaction's command begins. The command's name and the pointer follow.
const OF_COMMAND: &str = "the command `";

/// Keywords of JSON Schema, each with a phrase of the `boon` validator, of zod or of serde. The first match counts.
const KEYWORDS: [(&str, &str); 42] = [
    ("pattern", " does not match pattern "),
    ("format", " is not valid "),
    ("additionalProperties", ": additionalProperties "),
    ("required", ": missing properties "),
    ("enum", ": value must be one of "),
    ("enum", ": enum failed"),
    ("const", ": value must be "),
    ("const", ": const failed"),
    ("type", ": want "),
    ("minLength", ": length must be >="),
    ("maxLength", ": length must be <="),
    ("minimum", ": must be >="),
    ("maximum", ": must be <="),
    ("exclusiveMinimum", ": must be > "),
    ("exclusiveMaximum", ": must be < "),
    ("multipleOf", " is not multipleOf "),
    ("contains", " contains schema"),
    ("uniqueItems", ": items at "),
    ("dependentRequired", " property exists"),
    ("propertyNames", ": invalid property "),
    ("not", ": not failed"),
    ("oneOf", ": oneOf failed"),
    ("minItems", ": minimum * items required"),
    ("maxItems", ": maximum * items required"),
    ("minProperties", ": minimum * properties required"),
    ("maxProperties", ": maximum * properties required"),
    ("pattern", "must match pattern "),
    ("minLength", "Too small: expected string"),
    ("maxLength", "Too big: expected string"),
    ("minItems", "Too small: expected array"),
    ("maxItems", "Too big: expected array"),
    ("minimum", "Too small: "),
    ("maximum", "Too big: "),
    ("enum", "Invalid option: "),
    ("required", "Invalid input: * received undefined"),
    ("type", "Invalid input: * received "),
    ("additionalProperties", "Unrecognized key"),
    ("format", "Invalid email address"),
    ("required", "missing field `"),
    ("additionalProperties", "unknown field `"),
    ("enum", "unknown variant `"),
    ("type", "invalid type: "),
];

/// Reduces a complaint about a transaction's command to the command's name, the pointer and the keyword. Returns `None`
/// for any other text.
#[must_use]
pub fn of_built_command(complaint: &str) -> Option<String> {
    let (place, rest) = complaint.strip_prefix(OF_COMMAND)?.split_once("`: ")?;
    let is_complaint = place.contains("`, at `");
    is_complaint.then(|| format!("{OF_COMMAND}{place}`: {}", keyword_only(rest)))
}

/// Reduces any complaint to its keyword, if that is known. Applying this again changes nothing.
#[must_use]
pub fn keyword_only(complaint: &str) -> String {
    let sentence = |keyword: &str| format!("the schema's `{keyword}` is violated");
    let matches = |(keyword, phrase): &&(&str, &str)| {
        phrase.split('*').all(|part| complaint.contains(part)) || complaint == sentence(keyword)
    };
    match KEYWORDS.iter().find(matches) {
        Some((keyword, _)) => sentence(keyword),
        None => "the schema is violated".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::runtime::types::CommandSchemas;

    #[test]
    fn each_complaint_of_the_validator_keeps_its_keyword_and_loses_its_value() {
        let (text, list, object) = (json!("4711"), json!([4711, 4711]), json!({"4711": 1}));
        let cases: [(&str, Value, &Value); 23] = [
            ("pattern", json!("^a"), &text),
            ("format", json!("email"), &text),
            ("enum", json!(["a", "b"]), &text),
            ("const", json!("a"), &text),
            ("type", json!("integer"), &text),
            ("minLength", json!(9), &text),
            ("maxLength", json!(1), &text),
            ("not", json!({}), &text),
            ("oneOf", json!([{}, {}]), &text),
            ("minimum", json!(9999), &list[0]),
            ("maximum", json!(1), &list[0]),
            ("exclusiveMinimum", json!(9999), &list[0]),
            ("exclusiveMaximum", json!(1), &list[0]),
            ("multipleOf", json!(2), &list[0]),
            ("minItems", json!(3), &list),
            ("maxItems", json!(1), &list),
            ("uniqueItems", json!(true), &list),
            ("contains", json!({"const": 1}), &list),
            ("required", json!(["a"]), &object),
            ("additionalProperties", json!(false), &object),
            ("minProperties", json!(2), &object),
            ("maxProperties", json!(0), &object),
            ("dependentRequired", json!({"4711": ["a"]}), &object),
        ];
        for (keyword, argument, value) in cases {
            let document = ("C".to_owned(), json!({keyword: argument}));
            let schemas = CommandSchemas::of_documents("t", [document]).unwrap();
            let complaint = schemas.check_value("C", value).unwrap_err().detail;
            let reduced = of_built_command(&format!("the command `C`, at `/a`: {complaint}"));
            let expected =
                format!("the command `C`, at `/a`: the schema's `{keyword}` is violated");
            assert_eq!(reduced.as_ref(), Some(&expected), "{complaint}");
            assert_eq!(of_built_command(&expected), reduced);
        }
    }
}
