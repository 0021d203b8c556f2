//! Decides whether one JSON Schema allows every value that another does.
//!
//! It compares types, fields, listed values and bounds. Any other keyword of the wider schema must be the same in the
//! narrower one. So it may deny a true answer, which a contract with both forms then gets around.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::{fmt, ptr};

use serde_json::Value;

use super::disjoint::{Rooted, are_disjoint};
use super::{has_type, listed, referred, texts};

/// Limits on one comparison, whose schemas a module may have made to be slow.
const MAX_STEPS: usize = 1_000_000;
const MAX_DEPTH: usize = 128;

/// The keywords that restrict no value.
const ANNOTATIONS: [&str; 13] = [
    "$comment",
    "$defs",
    "$id",
    "$schema",
    "default",
    "definitions",
    "deprecated",
    "description",
    "examples",
    "id",
    "readOnly",
    "title",
    "writeOnly",
];

static ANY: Value = Value::Bool(true);

/// Where the narrower schema allows more than the wider one.
#[derive(Debug)]
pub(crate) struct Excess {
    /// A JSON pointer, with `*` for any index or key.
    path: String,
    cause: Cause,
}

#[derive(Debug)]
enum Cause {
    Undeclared,
    Missing,
    Keyword(String),
    TooComplex,
}

impl Excess {
    fn new(cause: Cause) -> Self {
        let path = String::new();
        Self { path, cause }
    }

    fn within(mut self, name: &str) -> Self {
        self.path = format!("/{name}{}", self.path);
        self
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str("the whole value")?,
            path => write!(f, "`{path}`")?,
        }
        match &self.cause {
            Cause::Undeclared => f.write_str(" is not declared by its receiver"),
            Cause::Missing => f.write_str(" is required by its receiver, but may be missing"),
            Cause::Keyword(keyword) => write!(f, " may violate its receiver's `{keyword}`"),
            Cause::TooComplex => f.write_str(" has schemas that are too complex to compare"),
        }
    }
}

type Fit = Result<(), Excess>;

/// Checks that `wide` allows every value that `narrow` does.
pub(crate) fn fits(narrow: &Value, wide: &Value) -> Fit {
    let mut comparison = Comparison {
        roots: [narrow, wide],
        assumed: Vec::new(),
        steps: 0,
        depth: 0,
    };
    comparison.schema(narrow, wide)
}

struct Comparison<'a> {
    roots: [&'a Value; 2],
    /// The pairs that are being compared. A recursive schema fits if nothing else speaks against it.
    assumed: Vec<[&'a Value; 2]>,
    steps: usize,
    depth: usize,
}

impl<'a> Comparison<'a> {
    fn schema(&mut self, narrow: &'a Value, wide: &'a Value) -> Fit {
        let is_assumed = |[a, b]: &[&Value; 2]| ptr::eq(*a, narrow) && ptr::eq(*b, wide);
        if narrow.as_bool() == Some(false) || self.assumed.iter().any(is_assumed) {
            return Ok(());
        }
        if wide.as_bool() == Some(false) {
            return Err(Excess::new(Cause::Undeclared));
        }
        self.assumed.push([narrow, wide]);
        let keywords = wide.as_object().into_iter().flatten();
        let fit = keywords
            .filter(|(keyword, _)| !ANNOTATIONS.contains(&keyword.as_str()))
            .try_for_each(|(keyword, _)| self.keyword(narrow, wide, keyword));
        self.assumed.pop();
        fit
    }

    /// Whether the values of `narrow` satisfy one keyword of `wide`.
    fn keyword(&mut self, narrow: &'a Value, wide: &'a Value, keyword: &str) -> Fit {
        self.steps += 1;
        if self.steps > MAX_STEPS || self.depth > MAX_DEPTH {
            return Err(Excess::new(Cause::TooComplex));
        }
        self.depth += 1;
        let mut fit = self.own_keyword(narrow, wide, keyword);
        // Each of these restricts the values of `narrow`, so one is enough.
        let parts = referred(self.roots[0], narrow).into_iter();
        for part in parts.chain(members(narrow, "allOf")) {
            fit = fit.or_else(|_| self.keyword(part, wide, keyword));
        }
        for union in ["anyOf", "oneOf"] {
            if fit.is_err() && narrow[union].is_array() {
                let mut all = members(narrow, union).iter();
                fit = all.try_for_each(|it| self.keyword(it, wide, keyword));
            }
        }
        self.depth -= 1;
        fit
    }

    fn own_keyword(&mut self, narrow: &'a Value, wide: &'a Value, keyword: &str) -> Fit {
        let (wanted, types) = (&wide[keyword], texts(&[narrow], "type"));
        let restricts = |name: &str| {
            let kind = if name == "integer" { "number" } else { name };
            restricted_type(keyword).is_none_or(|it| it == kind)
        };
        if !types.is_empty() && !types.iter().copied().any(restricts) {
            return Ok(());
        }
        let holds = match keyword {
            "$ref" => match referred(self.roots[1], wide) {
                Some(target) => return self.schema(narrow, target),
                None => narrow[keyword] == *wanted,
            },
            "allOf" => {
                let mut all = members(wide, keyword).iter();
                return all.try_for_each(|it| self.schema(narrow, it));
            }
            "oneOf" if self.is_same(narrow.get(keyword), wanted) => true,
            "anyOf" | "oneOf" => return self.union(narrow, members(wide, keyword), keyword),
            "patternProperties" => {
                for (pattern, schema) in entries(wide, keyword) {
                    let given = narrow[keyword].get(pattern);
                    let given =
                        given.ok_or_else(|| Excess::new(Cause::Keyword(keyword.to_owned())))?;
                    self.schema(given, schema).map_err(|it| it.within("*"))?;
                }
                true
            }
            "properties" | "additionalProperties" => return self.fields(narrow, wide, keyword),
            "required" => {
                let (needed, present) = (texts(&[wide], keyword), texts(&[narrow], keyword));
                let missing = needed.difference(&present).next();
                return missing.map_or(Ok(()), |it| Err(Excess::new(Cause::Missing).within(it)));
            }
            "items" | "prefixItems" => return self.items(narrow, wide, keyword),
            "propertyNames" => {
                let names = self.schema(narrow.get(keyword).unwrap_or(&ANY), wanted);
                return names.map_err(|it| it.within("*"));
            }
            "type" => {
                let allowed = texts(&[wide], keyword);
                let is_allowed = |name: &str| {
                    allowed.contains(name) || (name == "integer" && allowed.contains("number"))
                };
                let has_allowed_type = |value: &Value| allowed.iter().any(|it| has_type(value, it));
                listed(narrow).is_some_and(|all| all.iter().all(has_allowed_type))
                    || (!types.is_empty() && types.iter().copied().all(is_allowed))
            }
            "enum" | "const" => listed(narrow)
                .zip(listed(wide))
                .is_some_and(|(given, allowed)| given.iter().all(|it| allowed.contains(it))),
            _ => self.is_same(narrow.get(keyword), wanted) || keeps_bound(narrow, keyword, wanted),
        };
        match holds {
            true => Ok(()),
            false => Err(Excess::new(Cause::Keyword(keyword.to_owned()))),
        }
    }

    fn may_step(&mut self) -> bool {
        self.steps += 1;
        self.steps <= MAX_STEPS
    }

    /// Whether two values of a keyword are equal, with all that their references lead to.
    fn is_same(&mut self, given: Option<&Value>, wanted: &'a Value) -> bool {
        if given != Some(wanted) {
            return false;
        }
        let [narrow, wide] = self.roots;
        let (mut pending, mut followed) = (vec![wanted], BTreeSet::new());
        while let Some(value) = pending.pop() {
            if !self.may_step() {
                return false;
            }
            if value["$ref"].as_str().is_some_and(|it| followed.insert(it)) {
                let is_kept = |keyword: &str| narrow[keyword] == wide[keyword];
                match (referred(narrow, value), referred(wide, value)) {
                    (Some(one), Some(other)) if one == other => pending.push(other),
                    (None, None) if is_kept("$defs") && is_kept("definitions") => {}
                    _ => return false,
                }
            }
            pending.extend(value.as_array().into_iter().flatten());
            pending.extend(value.as_object().into_iter().flat_map(|it| it.values()));
        }
        true
    }

    /// Whether the values of `narrow`, which fit `member`, match no other one of `members`.
    fn matches_once(&mut self, narrow: &'a Value, member: &'a Value, members: &'a [Value]) -> bool {
        let roots = self.roots;
        let rooted = |side: usize, schema: &'a Value| Rooted {
            root: roots[side],
            schema,
        };
        let mut may_step = || self.may_step();
        let mut others = members.iter().filter(|it| !ptr::eq(*it, member));
        others.all(|other| {
            are_disjoint(rooted(0, narrow), rooted(1, other), 0, &mut may_step)
                || are_disjoint(rooted(1, member), rooted(1, other), 0, &mut may_step)
        })
    }

    /// Reports the member that fits the deepest, which is most likely the one that is meant.
    fn union(&mut self, narrow: &'a Value, members: &'a [Value], keyword: &str) -> Fit {
        let mut deepest = Excess::new(Cause::Keyword(keyword.to_owned()));
        for member in members {
            match self.schema(narrow, member) {
                Ok(()) if keyword == "oneOf" && !self.matches_once(narrow, member, members) => {
                    return Err(Excess::new(Cause::Keyword(keyword.to_owned())));
                }
                Ok(()) => return Ok(()),
                Err(excess) if excess.path.len() > deepest.path.len() => deepest = excess,
                Err(_) => {}
            }
        }
        Err(deepest)
    }

    fn fields(&mut self, narrow: &'a Value, wide: &'a Value, keyword: &str) -> Fit {
        let mut others = vec![narrow.get("additionalProperties").unwrap_or(&ANY)];
        for (pattern, given) in entries(narrow, "patternProperties") {
            // A field that matches a pattern of `wide` is not an additional one, but it may be a named one.
            if keyword == "properties" || wide["patternProperties"].get(pattern).is_none() {
                others.push(given);
            }
        }
        let mut pairs: Vec<(&str, &Value, &Value)> = Vec::new();
        if keyword == "properties" {
            for (name, wanted) in entries(wide, keyword) {
                match narrow[keyword].get(name) {
                    Some(given) => pairs.push((name, given, wanted)),
                    None => pairs.extend(others.iter().map(|it| (name, *it, wanted))),
                }
            }
        } else {
            let named = entries(narrow, "properties");
            let further = named.filter(|(name, _)| wide["properties"].get(*name).is_none());
            pairs.extend(further.map(|(name, it)| (name, it, &wide[keyword])));
            pairs.extend(others.iter().map(|it| ("*", *it, &wide[keyword])));
        }
        for (name, given, wanted) in pairs {
            self.schema(given, wanted).map_err(|it| it.within(name))?;
        }
        Ok(())
    }

    fn items(&mut self, narrow: &'a Value, wide: &'a Value, keyword: &str) -> Fit {
        let (given, wanted) = (members(narrow, "prefixItems"), members(wide, "prefixItems"));
        if given.len() != wanted.len() {
            return Err(Excess::new(Cause::Keyword("prefixItems".to_owned())));
        }
        let fit = match keyword {
            "items" => self.schema(narrow.get(keyword).unwrap_or(&ANY), &wide[keyword]),
            _ => (given.iter().zip(wanted)).try_for_each(|(one, other)| self.schema(one, other)),
        };
        fit.map_err(|it| it.within("*"))
    }
}

fn members<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    let members = schema[keyword].as_array();
    members.map(Vec::as_slice).unwrap_or_default()
}

fn entries<'a>(
    schema: &'a Value,
    keyword: &str,
) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    let entries = schema[keyword].as_object().into_iter().flatten();
    entries.map(|(name, it)| (name.as_str(), it))
}

/// The only type of values that a keyword says something about.
fn restricted_type(keyword: &str) -> Option<&'static str> {
    Some(match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => "number",
        "minLength" | "maxLength" | "pattern" => "string",
        "items" | "prefixItems" | "minItems" | "maxItems" => "array",
        "properties" | "additionalProperties" | "required" | "propertyNames" => "object",
        _ => return None,
    })
}

/// Whether `keyword` is a bound that the values of `narrow` keep.
fn keeps_bound(narrow: &Value, keyword: &str, limit: &Value) -> bool {
    let (inwards, inclusive, exclusive) = match keyword {
        "minimum" | "exclusiveMinimum" => (Ordering::Greater, "minimum", "exclusiveMinimum"),
        "maximum" | "exclusiveMaximum" => (Ordering::Less, "maximum", "exclusiveMaximum"),
        "minLength" | "minItems" | "minProperties" => (Ordering::Greater, keyword, keyword),
        "maxLength" | "maxItems" | "maxProperties" => (Ordering::Less, keyword, keyword),
        _ => return false,
    };
    let order = |value: Option<f64>| value?.partial_cmp(&limit.as_f64()?);
    let is_inside = |value: Option<f64>, may_touch: bool| {
        order(value).is_some_and(|it| it == inwards || (it.is_eq() && may_touch))
    };
    let size = |value: &Value| match value {
        Value::String(text) => Some(text.chars().count() as f64),
        other => other.as_f64(),
    };
    let may_touch = keyword == inclusive;
    is_inside(narrow[inclusive].as_f64(), may_touch)
        || is_inside(narrow[exclusive].as_f64(), true)
        || listed(narrow).is_some_and(|all| all.iter().all(|it| is_inside(size(it), may_touch)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(properties: Value, required: &[&str]) -> Value {
        json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
    }

    #[test]
    fn each_schema_fits_itself_and_a_wider_one_but_not_a_narrower_one() {
        let (text, count) = (json!({"type": "string"}), json!({"type": "integer"}));
        let tagged = |tag: &str| object(json!({"by": {"type": "string", "const": tag}}), &["by"]);
        let tree = |value: &Value| {
            let children = json!({"type": "array", "items": {"$ref": "#"}});
            object(json!({"children": children, "value": value}), &[])
        };
        for (narrow, wide, excess) in [
            (count.clone(), json!({"type": "number"}), "`type`"),
            (
                json!({"enum": ["a"]}),
                json!({"enum": ["a", "b"]}),
                "`enum`",
            ),
            (
                json!({"enum": ["ab"]}),
                json!({"type": "string", "maxLength": 2}),
                "`enum`",
            ),
            (
                json!({"minimum": 1}),
                json!({"exclusiveMinimum": 0}),
                "`minimum`",
            ),
            (
                json!({"exclusiveMaximum": 5}),
                json!({"maximum": 5}),
                "`exclusiveMaximum`",
            ),
            (
                json!({"maxItems": 2}),
                json!({"maxItems": 3, "title": "t"}),
                "`maxItems`",
            ),
            (
                json!({"type": "string", "pattern": "^a"}),
                text.clone(),
                "`pattern`",
            ),
            (
                text.clone(),
                json!({"anyOf": [text, {"type": "null"}]}),
                "`type`",
            ),
            (
                object(json!({"a": text}), &["a"]),
                object(json!({"a": text}), &[]),
                "`/a` is required",
            ),
            (
                object(json!({"a": text}), &[]),
                object(json!({"a": text, "b": count}), &[]),
                "`/b` is not declared",
            ),
            (
                json!({"items": {"$ref": "#/$defs/n"}, "$defs": {"n": count}}),
                json!({"items": {"type": ["integer", "null"]}}),
                "`/*` may violate",
            ),
            (
                json!({"oneOf": [tagged("card"), tagged("cash")]}),
                json!({"oneOf": [tagged("bank"), tagged("card"), tagged("cash")]}),
                "`/by` may violate",
            ),
            (tree(&count), tree(&json!({})), "/value` may violate"),
        ] {
            for (one, other) in [
                (&narrow, &wide),
                (&narrow, &narrow.clone()),
                (&wide, &wide.clone()),
            ] {
                assert!(fits(one, other).is_ok(), "{one} in {other}");
            }
            let found = fits(&wide, &narrow).unwrap_err().to_string();
            assert!(found.contains(excess), "{wide} in {narrow}: {found}");
        }
    }

    #[test]
    fn one_of_gains_only_members_that_match_nothing_sent_so_far() {
        let of = |name: &str| json!({"type": name});
        let tagged = |tag: &str| json!({"type": "object", "properties": {"by": {"const": tag}}, "required": ["by"]});
        let variant = |name: &str| object(json!({name: {}}), &[name]);
        let unit = |name: &str| json!({"type": "string", "const": name});
        for (old, new, is_fit) in [
            (of("integer"), of("number"), false),
            (of("integer"), of("string"), true),
            (tagged("card"), tagged("cash"), true),
            (tagged("card"), of("object"), false),
            (variant("Card"), variant("Cash"), true),
            (variant("Card"), unit("Cash"), true),
            (unit("Card"), unit("Cash"), true),
            (unit("Card"), of("string"), false),
            (json!({"const": 1}), json!({"const": 1.0}), false),
        ] {
            let wide = json!({"oneOf": [old, {"$ref": "#/$defs/new"}], "$defs": {"new": new}});
            let fit = fits(&json!({"oneOf": [old]}), &wide);
            assert_eq!(fit.is_ok(), is_fit, "{wide}");
            assert!(fits(&wide, &wide.clone()).is_ok(), "{wide}");
        }
        let opened = json!({"oneOf": [{"required": ["Card"]}, {"required": ["Cash"]}]});
        let owned = json!({"oneOf": [variant("Card"), variant("Cash")]});
        assert!(fits(&owned, &opened).is_ok());
    }

    #[test]
    fn a_keyword_changes_with_the_targets_of_its_references() {
        let reference = json!({"$ref": "#/$defs/outer"});
        for (keyword, value) in [
            ("not", reference.clone()),
            ("contains", reference.clone()),
            ("if", reference.clone()),
            ("patternProperties", json!({"^a": reference})),
        ] {
            let schema = |inner: &str, unused: &str| {
                json!({keyword: value, "$defs": {
                    "outer": {"items": {"$ref": "#/$defs/inner"}},
                    "inner": {"type": inner},
                    "unused": {"type": unused},
                }})
            };
            let old = schema("string", "string");
            assert!(fits(&old, &schema("string", "null")).is_ok(), "{keyword}");
            assert!(fits(&old, &schema("null", "string")).is_err(), "{keyword}");
        }
    }

    #[test]
    fn a_new_field_must_allow_what_a_pattern_did() {
        let schema = |properties: Value| {
            let mut schema = object(properties, &[]);
            schema["patternProperties"] = json!({"^a": {"type": "string"}});
            schema
        };
        let old = schema(json!({}));
        assert!(fits(&old, &schema(json!({"ab": {"type": "string"}}))).is_ok());
        assert!(fits(&old, &schema(json!({"ab": {"maxLength": 1}}))).is_err());
    }

    #[test]
    fn a_reference_that_leads_nowhere_else_ends_the_comparison() {
        let endless = json!({"allOf": [{"$ref": "#"}, {"$ref": "#"}]});
        assert!(fits(&endless, &json!({"type": "string"})).is_err());
    }
}
