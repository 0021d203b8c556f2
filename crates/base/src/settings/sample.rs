//! Writes `config/node.toml` from the declarations. `docs/site/reference.py` makes the reference page from that text.

use figment::value::Value;

use super::Settings;
use super::declaration::{Key, Section, Setting as _, Type, join};
use super::schema::ANY_NAME;
use super::tree::to_toml;

const INTRODUCTION: &str = "\
# Settings of one Phalanx node. Every key is listed with its default, as a comment. Set only the keys that you mean to
# change, so that the others follow the defaults of later releases. This file sets two, for `make run` and the tour:
# `node.data_dir` and `modules.samples`.
#
# Environment variables override keys, with two underscores between levels:
#     PHALANX__HTTP__LISTEN=127.0.0.1:9090 phalanx serve --config config/node.toml
# `phalanx check-config FILE` prints every key with its value and source. An unknown key or an invalid value prevents
# the node from starting. Names end in their unit: `_ms` milliseconds, `_s` seconds, `_bytes` bytes.
# A relative path starts at the directory of this file; in a variable, it starts at the working directory.
# Under a container's memory limit, caches and buffers shrink to fit unless you set their sizes; see
# `docs/operations/capacity.md`.

# `make reference` writes config/node.toml from crates/base/src/settings, so make your own changes in a copy.
";

/// The values that the file sets, in TOML syntax.
const SET_FOR_THE_CHECKOUT: [(&str, &str); 2] = [
    ("node.data_dir", "\"../data/node-1\""),
    ("modules.samples", "true"),
];

/// The length at which the lines of a list are wrapped.
const LIST_WIDTH: usize = 110;

/// The text of `config/node.toml`: every key with its description, default and range.
#[must_use]
pub fn sample_file() -> String {
    let mut lines = Vec::new();
    if let Type::Section(root) = Settings::TYPE {
        section("", root, &mut lines);
    }
    format!("{INTRODUCTION}{}\n", lines.join("\n"))
}

fn section(path: &str, section: Section, lines: &mut Vec<String>) {
    // In TOML, a key belongs to the last header before it, so the single values come first.
    let (values, tables): (Vec<&Key>, _) = section.keys.iter().partition(|it| it.holds.is_value());
    for key in values.into_iter().chain(tables) {
        let (name, path) = (key.name, join(path, key.name));
        lines.push(String::new());
        match key.holds {
            Type::Section(inner) => {
                lines.extend(comment(key));
                lines.push(format!("[{path}]"));
                self::section(&path, inner, lines);
            }
            Type::List(Type::Section(block)) => {
                optional(&format!("[[{path}]]"), key, lines);
                list_keys(*block, lines);
            }
            Type::Named(Type::Section(named)) => {
                optional(&format!("[{path}.{ANY_NAME}]"), key, lines);
                list_keys(*named, lines);
            }
            Type::Named(_) | Type::App => optional(&format!("[{path}]"), key, lines),
            _ => {
                let default = section.default_of(name);
                lines.extend(comment(key));
                lines.extend(facts(key, default.as_ref()).map(|facts| format!("# {facts}")));
                let set = SET_FOR_THE_CHECKOUT.iter().find(|(set, _)| *set == path);
                lines.extend(match set {
                    Some((_, value)) => Some(format!("{name} = {value}")),
                    None => default.map(|value| format!("#{name} = {}", to_toml(&value))),
                });
            }
        }
    }
}

/// A section that exists only if the user writes it.
fn optional(header: &str, key: &Key, lines: &mut Vec<String>) {
    lines.push(format!("# {header}"));
    lines.extend(comment(key));
}

/// Describes the keys of such a section in a list.
fn list_keys(section: Section, lines: &mut Vec<String>) {
    let is_empty = |value: &Value| {
        value.as_str().is_some_and(str::is_empty) || value.as_array().is_some_and(<[_]>::is_empty)
    };
    for key in section.keys {
        let default = match key.fallback {
            Some(number) => Some(number.into()),
            None => section.default_of(key.name).filter(|it| !is_empty(it)),
        };
        let facts = facts(key, default.as_ref().filter(|_| !key.is_required));
        let text = format!("{} {}", key.description.concat(), facts.unwrap_or_default());
        let mut line = format!("# - `{}`:", key.name);
        for word in text.split_whitespace() {
            if line.len() + word.len() >= LIST_WIDTH {
                lines.push(std::mem::replace(&mut line, "#  ".to_owned()));
            }
            line = format!("{line} {word}");
        }
        lines.push(line);
    }
}

/// A key's description as a comment, in which a fenced example is indented.
fn comment(key: &Key) -> Vec<String> {
    let mut lines = Vec::new();
    let mut is_example = false;
    for line in key.description {
        if line.starts_with(" ```") {
            is_example = !is_example;
        } else {
            let indent = if is_example { "    " } else { "" };
            lines.push(format!("#{indent}{line}").trim_end().to_owned());
        }
    }
    lines
}

/// A sentence such as "Default 1048576 (1 MiB), range 1024 to 67108864."
fn facts(key: &Key, default: Option<&Value>) -> Option<String> {
    let start = match default.map(to_toml) {
        Some(value) => {
            let rounded = value.as_integer().and_then(|it| rounded(key.name, it));
            format!("Default {value}{}", rounded.unwrap_or_default())
        }
        None if key.is_required => "Required".to_owned(),
        None => return None,
    };
    Some(match &key.range {
        Some(range) => format!("{start}, range {} to {}.", range.start(), range.end()),
        None => format!("{start}."),
    })
}

/// A large number of bytes or seconds in a larger unit, if it is a whole number of those.
fn rounded(name: &str, number: i64) -> Option<String> {
    let units: &[(i64, i64, &str)] = if name.contains("bytes") {
        &[(1 << 20, 1, "MiB"), (1 << 10, 1, "KiB")]
    } else if name.ends_with("_s") {
        &[(86_400, 2, "days"), (3600, 2, "hours")]
    } else {
        &[]
    };
    let fits =
        |&&(size, least, _): &&(i64, i64, &str)| number % size == 0 && number / size >= least;
    let (size, _, unit) = units.iter().find(fits)?;
    Some(format!(" ({} {unit})", number / size))
}
