//! Refuses settings that would accidentally disable a protection: an empty variable (as from an unset `${POLICY}`), a
//! misspelt variable, or a value of only spaces and quotes.
//!
//! A plain `""` in the file still means "off", as documented.

use std::ffi::OsString;

use figment::value::Value;

use super::check::Layer;
use super::environment::unquoted;
use super::error::ProblemKind;
use super::origin::Origin;
use super::schema::{VARIABLE_PREFIX, value_at, variable_of};

const POLICY: &str = "auth.policy_file";

/// The keys that disable a protection when empty, each with a description of the consequence for the error message.
const PROTECTIONS: [(&str, &str); 7] = [
    (POLICY, "let everybody in without a token"),
    ("http.tls.certificate_file", "turn HTTPS off"),
    ("http.tls.private_key_file", "turn HTTPS off"),
    (
        "transport.tls.certificate_file",
        "turn TLS between members off",
    ),
    (
        "transport.tls.private_key_file",
        "turn TLS between members off",
    ),
    ("transport.tls.ca_file", "turn TLS between members off"),
    ("http.allowed_hosts", "serve every host name"),
];

/// The maximum edit distance at which a variable's name counts as a misspelling of a setting's variable.
const MAX_TYPOS: usize = 2;

/// Finds settings that would accidentally disable a protection. Records each error in the layer that caused it: `file`
/// or `environment`.
pub(super) fn check(variables: &[(OsString, OsString)], file: &mut Layer, environment: &mut Layer) {
    for (key, consequence) in PROTECTIONS {
        let (in_file, in_environment) = (is_set(file, key), is_set(environment, key));
        if in_environment.or(in_file) == Some(true) {
            continue;
        }
        let refuse = |layer: &mut Layer, origin: Origin, cause: &str, remedy: &str| {
            let rule = format!("{cause}, which would {consequence}; {remedy}");
            layer.refuse(key, origin, ProblemKind::BrokenRule { rule });
        };
        let (own, empty) = (variable_of(key), format!("`{key}` is empty"));
        for (name, value) in variables {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
            let is_blank = unquoted(&value).replace(',', "").trim().is_empty();
            let origin = || Origin::Environment {
                variable: name.escape_debug().to_string(),
            };
            if name == own {
                if is_blank && (key == POLICY || in_file == Some(true)) {
                    let remedy = "give the variable a value, or unset it";
                    refuse(environment, origin(), &empty, remedy);
                }
            } else if !is_blank && is_misspelling(&name, key) {
                let remedy = format!("rename it to {own}, or unset it");
                refuse(environment, origin(), "the variable is ignored", &remedy);
            }
        }
        let written = value_at(&file.values, key).and_then(Value::as_str);
        if in_environment.is_none()
            && written.is_some_and(|text| !text.is_empty())
            && let Some(origin) = file.origins.get(key).cloned()
        {
            refuse(file, origin, &empty, "give it a value, or leave it out");
        }
    }
}

/// Whether `layer` gives the protection's key a non-empty value, which turns it on. `None` if `layer` lacks the key.
fn is_set(layer: &Layer, key: &str) -> Option<bool> {
    Some(match value_at(&layer.values, key)? {
        Value::String(_, text) => !unquoted(text).trim().is_empty(),
        Value::Array(_, values) => !values.is_empty(),
        _ => true,
    })
}

/// Whether a variable without the exact prefix was meant for this key. Unknown prefixed variables are refused
/// elsewhere.
fn is_misspelling(variable: &str, key: &str) -> bool {
    let letters = |text: &str| text.to_lowercase().replace(['_', '.', '-'], "");
    let written = letters(variable);
    let is_near = strsim::osa_distance(&written, &letters(&variable_of(key))) <= MAX_TYPOS;
    let lacks_section = key == POLICY && written == "phalanxpolicyfile";
    !variable.starts_with(VARIABLE_PREFIX) && (is_near || lacks_section)
}
