//! The rules of `[sinks.NAME]`, `[sources.NAME]` and `[endpoints.NAME]`. Messages never repeat an address, which may
//! hold a secret.

use figment::value::Value;
use http::{HeaderName, HeaderValue, Uri};
use serde::Serialize;

use super::{Violation, is_host_port};
use crate::settings::{Settings, SinkKind, SinkSettings, SourceKind};

/// Keys valid for every kind of sink and source.
const COMMON_KEYS: &[&str] = &["kind", "ca_file", "timeout_ms"];

/// The section of one sink or source while it is being checked.
struct Section<'a> {
    /// Either "sink" or "source".
    noun: &'static str,
    name: &'a str,
    /// The keys that are set.
    keys: Vec<String>,
    found: &'a mut Vec<Violation>,
}

impl<'a> Section<'a> {
    /// Begins the validation of a section, and records a violation if its name is invalid.
    fn new(
        noun: &'static str,
        name: &'a str,
        values: &impl Serialize,
        found: &'a mut Vec<Violation>,
    ) -> Self {
        let keys = Value::serialize(values).ok().and_then(Value::into_dict);
        let keys = keys.unwrap_or_default().keys().cloned().collect();
        let mut section = Self {
            noun,
            name,
            keys,
            found,
        };
        let in_name = |b: u8| b.is_ascii_alphanumeric() || b"_-".contains(&b);
        if !(1..=64).contains(&name.len()) || !name.bytes().all(in_name) {
            let rule = format!(
                "is in a section with an invalid name; a {noun}'s name must be 1 to 64 characters of A-Z a-z 0-9 _ -"
            );
            section.report("kind", &rule);
        }
        section
    }

    fn report(&mut self, key: &str, rule: &str) {
        let path = format!("{}s.{}", self.noun, self.name);
        // If `key` is missing, it has no line number. List the section's other keys too, so that the error can point
        // to one of their lines.
        let places = std::iter::once(key).chain(self.keys.iter().map(String::as_str));
        let places: Vec<String> = places.map(|key| format!("{path}.{key}")).collect();
        let places: Vec<&str> = places.iter().map(String::as_str).collect();
        let rule = format!("`{path}.{key}` {rule}");
        self.found.push(Violation::new(&places, rule));
    }

    /// Reports `required` keys that are missing, and set keys that do not apply. Besides `required` and `optional`,
    /// `COMMON_KEYS` and the connection keys of `kind` apply.
    fn check_keys(&mut self, kind: SinkKind, required: &[&str], optional: &[&str]) {
        let (kind_name, is_built, connection): (_, _, &[&str]) = match kind {
            SinkKind::Webhook => (
                "webhook",
                true,
                &["content_type", "headers_file", "proxy", "max_in_flight"],
            ),
            SinkKind::Kafka => (
                "kafka",
                cfg!(feature = "kafka"),
                &["tls", "username", "password_file", "sasl_mechanism"],
            ),
            SinkKind::Nats => (
                "nats",
                cfg!(feature = "nats"),
                &[
                    "tls",
                    "username",
                    "password_file",
                    "token_file",
                    "credentials_file",
                ],
            ),
        };
        if !is_built {
            let rule = format!("needs a build with the cargo feature `{kind_name}`");
            self.report("kind", &rule);
        }
        let (noun, keys) = (self.noun, self.keys.clone());
        for key in required {
            if !keys.iter().any(|set| set == key) {
                self.report(key, &format!("must be set for a {kind_name} {noun}"));
            }
        }
        let known = [COMMON_KEYS, connection, required, optional].concat();
        for key in keys.iter().filter(|key| !known.contains(&key.as_str())) {
            self.report(key, &format!("does not apply to a {kind_name} {noun}"));
        }
    }

    fn check_values(&mut self, rules: &[(&str, bool, &str)]) {
        for &(key, is_valid, rule) in rules {
            if !is_valid {
                self.report(key, rule);
            }
        }
    }
}

pub(super) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    for (name, sink) in &settings.sinks {
        let mut section = Section::new("sink", name, sink, found);
        let Some(kind) = sink.kind else {
            section.report("kind", "must be set: \"webhook\", \"kafka\" or \"nats\"");
            continue;
        };
        let required = match kind {
            SinkKind::Webhook => ["url", "secret_files"],
            SinkKind::Kafka => ["brokers", "topic"],
            SinkKind::Nats => ["servers", "subject"],
        };
        let optional: &[&str] = match kind {
            SinkKind::Kafka => &["cluster_id"],
            SinkKind::Webhook | SinkKind::Nats => &[],
        };
        section.check_keys(kind, &required, optional);
        section.check_values(&value_rules(sink));
    }
}

pub(super) fn check_sources(settings: &Settings, found: &mut Vec<Violation>) {
    for (name, source) in &settings.sources {
        let mut section = Section::new("source", name, source, found);
        match source.kind {
            Some(SourceKind::Kafka) => section.check_keys(
                SinkKind::Kafka,
                &["brokers", "topic", "inbox"],
                &["modules", "start", "retry_for_s"],
            ),
            Some(SourceKind::Nats) => section.check_keys(
                SinkKind::Nats,
                &["servers", "stream", "inbox"],
                &["modules", "start", "retry_for_s", "subjects"],
            ),
            None => section.report("kind", "must be set: \"kafka\" or \"nats\""),
        }
        let stream = &source.stream;
        section.check_values(&value_rules(&source.as_sink()));
        section.check_values(&[
            (
                "stream",
                stream.is_empty() || (is_subject_token(stream) && !stream.contains(['.', '/'])),
                "must be a stream's name, without spaces, dots, slashes or wildcards",
            ),
            (
                "subjects",
                source.subjects.iter().all(|it| is_subject_filter(it)),
                "must be a list of subjects, in which `*` stands for one word and a final `>` for the rest",
            ),
        ]);
    }
}

pub(super) fn check_endpoints(settings: &Settings, found: &mut Vec<Violation>) {
    for (name, endpoint) in &settings.endpoints {
        let in_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-".contains(&b);
        let own = [
            (
                "url",
                (1..=64).contains(&name.len()) && name.bytes().all(in_name),
                "is in a section with an invalid name; an endpoint's name must be 1 to 64 characters of a-z 0-9 _ -",
            ),
            ("url", !endpoint.url.is_empty(), "must be set"),
        ];
        for (key, is_valid, rule) in own.into_iter().chain(value_rules(&endpoint.as_sink())) {
            if !is_valid {
                let key = format!("endpoints.{name}.{key}");
                found.push(Violation::new(&[&key], format!("`{key}` {rule}")));
            }
        }
    }
}

/// A sink's rules, as (key, is satisfied, error message). Unset keys pass.
fn value_rules(sink: &SinkSettings) -> [(&'static str, bool, &'static str); 12] {
    let in_topic = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    let has_user = !sink.username.is_empty();
    [
        (
            "url",
            sink.url.is_empty() || is_url(sink.url.trim(), &["http", "https"]),
            "must be an http:// or https:// URL without a user or password; to log in, set `Authorization` in `headers_file`",
        ),
        (
            "content_type",
            sink.content_type.is_empty() || is_media_type(sink.content_type.trim()),
            "must be a media type, such as \"application/json\"",
        ),
        (
            "proxy",
            sink.proxy_url().is_none_or(|url| is_proxy(&url)),
            "must be http://host:port, without a user or password; to log in, set `Proxy-Authorization` in `headers_file`",
        ),
        (
            "brokers",
            sink.brokers.iter().all(|broker| is_host_port(broker)),
            "must be a list of host:port, such as [\"kafka-1:9092\", \"kafka-2:9092\"]",
        ),
        (
            "topic",
            sink.topic.len() <= 249 && sink.topic.bytes().all(in_topic),
            "must be at most 249 characters of A-Z a-z 0-9 . _ -",
        ),
        (
            "servers",
            (sink.servers.iter()).all(|s| is_url(s, &["nats", "tls"]) || is_host_port(s)),
            "must be a list of nats://host:port, tls://host:port or host:port, without a user or password",
        ),
        (
            "subject",
            sink.subject.is_empty() || sink.subject.split('.').all(is_subject_token),
            "must be dot-separated words, without spaces or wildcards",
        ),
        (
            "password_file",
            has_user == sink.password_file.is_some(),
            "and `username` must be set together",
        ),
        (
            "sasl_mechanism",
            has_user || sink.sasl_mechanism.is_none(),
            "needs `username` and `password_file`",
        ),
        (
            "token_file",
            !has_user || sink.token_file.is_none(),
            "and `username` are mutually exclusive",
        ),
        (
            "credentials_file",
            sink.credentials_file.is_none() || !(has_user || sink.token_file.is_some()),
            "cannot be combined with `username` or `token_file`",
        ),
        (
            "ca_file",
            sink.uses_tls() || sink.ca_file.is_none(),
            "has no effect with `tls = false`",
        ),
    ]
}

fn is_subject_token(token: &str) -> bool {
    !token.is_empty() && !token.contains(|c: char| c.is_whitespace() || "*>".contains(c))
}

fn is_subject_filter(filter: &str) -> bool {
    let mut tokens = filter.strip_suffix(".>").unwrap_or(filter).split('.');
    filter == ">" || tokens.all(|token| token == "*" || is_subject_token(token))
}

fn is_media_type(text: &str) -> bool {
    // Type and subtype have the same syntax as header names.
    let is_token = |part: &str| part.parse::<HeaderName>().is_ok();
    let essence = text.split(';').next().unwrap_or_default().trim_end();
    let parts = essence.split_once('/');
    parts.is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype))
        && text.parse::<HeaderValue>().is_ok()
}

pub(super) fn is_proxy(url: &str) -> bool {
    let address = url.strip_prefix("http://").unwrap_or_default();
    is_url(url, &["http"]) && is_host_port(address.trim_end_matches('/'))
}

fn is_url(text: &str, schemes: &[&str]) -> bool {
    text.parse::<Uri>().is_ok_and(|url| {
        let authority = url.authority();
        url.scheme_str().is_some_and(|s| schemes.contains(&s))
            && authority.is_some_and(|a| !a.host().is_empty() && !a.as_str().contains('@'))
    })
}
