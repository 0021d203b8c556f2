//! OpenTelemetry's standard `OTEL_*` environment variables.
//!
//! They are parsed here, because the SDK ignores some and silently misreads others.
//!
//! Invariant: a variable that is set either has the effect that OpenTelemetry specifies, or is named in a
//! warning. No warning quotes a value.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;

use crate::settings::TracingSettings;

/// The largest integer that OpenTelemetry specifies. Also used for "no timeout".
const MAX_INTEGER: u32 = i32::MAX.unsigned_abs();

/// Variables with only one supported value.
const FIXED: [(&str, &str); 7] = [
    ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
    ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
    ("OTEL_EXPORTER_OTLP_COMPRESSION", "none"),
    ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "none"),
    ("OTEL_PROPAGATORS", "tracecontext"),
    ("OTEL_METRICS_EXPORTER", "none"),
    ("OTEL_LOGS_EXPORTER", "none"),
];

/// The tracing configuration that results from the `OTEL_*` variables and the `[tracing]` settings.
#[derive(Debug)]
pub struct OtelVariables {
    /// `None` if no traces are exported.
    pub export: Option<Export>,
    pub warnings: Vec<String>,
}

/// How traces are exported. The endpoint is left to the SDK.
#[derive(Debug)]
pub struct Export {
    pub(crate) sampler: Sampler,
    pub(crate) service_name: Option<String>,
    pub(crate) resource_attributes: Vec<(String, String)>,
    pub(crate) max_span_attributes: u32,
    pub(crate) max_queue_size: usize,
    pub(crate) max_batch_size: usize,
    pub(crate) schedule_delay: Duration,
    pub timeout: Duration,
    pub headers: HeaderMap,
    /// The CA file from `OTEL_*_CERTIFICATE`, unless `tracing.ca_file` is set.
    pub ca_file: Option<PathBuf>,
}

impl OtelVariables {
    /// Reads the environment of this process.
    pub fn read(settings: &TracingSettings) -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into()))
        });
        Self::parse(settings, variables)
    }

    fn parse(settings: &TracingSettings, all: impl Iterator<Item = (String, String)>) -> Self {
        let is_set = |(name, value): &(String, String)| {
            name.starts_with("OTEL_") && !value.trim().is_empty()
        };
        let mut reader = Reader {
            unread: all.filter(is_set).collect(),
            warnings: Vec::new(),
        };
        let names = Vec::from_iter(reader.unread.keys().cloned()).join(", ");
        let export = if reader.is_disabled() {
            None
        } else if settings.enabled {
            Some(reader.export(settings))
        } else {
            reader.warnings.clear();
            if !names.is_empty() {
                let warning = format!("`tracing.enabled` is false, so these are ignored: {names}");
                reader.warnings.push(warning);
            }
            None
        };
        Self {
            export,
            warnings: reader.warnings,
        }
    }
}

struct Reader {
    unread: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl Reader {
    fn ignore(&mut self, name: &str, reason: &str) {
        self.warnings.push(format!("{name} is ignored: {reason}"));
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.unread.remove(name).map(|it| it.trim().to_owned())
    }

    /// Parses a variable; an invalid value counts as unset.
    fn parsed<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let value = parse(&self.take(name)?);
        if value.is_none() {
            self.ignore(name, &format!("it must be {expected}"));
        }
        value
    }

    fn integer(&mut self, name: &str, least: u32) -> Option<u32> {
        let expected = format!("a whole number from {least} to {MAX_INTEGER}");
        let is_in_range = |number: &u32| (least..=MAX_INTEGER).contains(number);
        self.parsed(name, &expected, |it| it.parse().ok().filter(is_in_range))
    }

    /// Reads an exporter option. Its `TRACES_` variable overrides the general one.
    fn of_exporter<T>(
        &mut self,
        option: &str,
        mut read: impl FnMut(&mut Self, &str) -> Option<T>,
    ) -> Option<T> {
        let general = read(self, &format!("OTEL_EXPORTER_OTLP_{option}"));
        read(self, &format!("OTEL_EXPORTER_OTLP_TRACES_{option}")).or(general)
    }

    /// Reads the variable `name`. If `is_set`, the setting `key` overrides it, so this warns and returns `None`.
    fn unless_set(&mut self, name: &str, key: &str, is_set: bool) -> Option<String> {
        let value = self.take(name)?;
        if is_set {
            self.ignore(name, &format!("`{key}` is set"));
        }
        (!is_set).then_some(value)
    }

    /// Parses a percent-encoded `key=value,key=value` list. Invalid entries are skipped with a warning.
    fn pairs<T>(&mut self, name: &str, parse: fn(String, String) -> Option<T>) -> Option<Vec<T>> {
        let decode = |it: &str| Some(percent_decode_str(it.trim()).decode_utf8().ok()?.into());
        let pair = |entry: &str| {
            let (key, value) = entry.split_once('=')?;
            parse(
                decode(key).filter(|it: &String| !it.is_empty())?,
                decode(value)?,
            )
        };
        let text = self.take(name)?;
        let mut pairs = Vec::new();
        for (number, entry) in (1..).zip(text.split_terminator(',')) {
            match pair(entry) {
                Some(pair) => pairs.push(pair),
                None => self.ignore(&format!("entry {number} of {name}"), "it must be key=value"),
            }
        }
        Some(pairs)
    }

    fn is_disabled(&mut self) -> bool {
        let boolean = |it: &str| it.to_ascii_lowercase().parse::<bool>().ok();
        if self.parsed("OTEL_SDK_DISABLED", "true or false", boolean) == Some(true) {
            return true;
        }
        let name = "OTEL_TRACES_EXPORTER";
        let list = self.take(name).unwrap_or_default().to_ascii_lowercase();
        let exporters: Vec<&str> = list.split_terminator(',').map(str::trim).collect();
        if exporters.iter().any(|it| *it != "otlp") && exporters != ["none"] {
            self.ignore(name, "it must be otlp or none");
        }
        exporters == ["none"]
    }

    fn export(&mut self, settings: &TracingSettings) -> Export {
        let has_endpoint = !settings.endpoint.trim().is_empty();
        self.of_exporter("ENDPOINT", |this, name| {
            this.unless_set(name, "tracing.endpoint", has_endpoint)
        });
        for (name, value) in FIXED {
            self.parsed(name, value, |it| {
                it.eq_ignore_ascii_case(value).then_some(())
            });
        }
        let has_name = !settings.service_name.trim().is_empty();
        let max_attributes = self.integer("OTEL_ATTRIBUTE_COUNT_LIMIT", 0);
        let max_span_attributes = self.integer("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", 0);
        let max_queue_size = self.integer("OTEL_BSP_MAX_QUEUE_SIZE", 1);
        let max_batch_size = self.integer("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 1);
        // Without any delay, the exporter's thread would spin.
        let delay_ms = self
            .integer("OTEL_BSP_SCHEDULE_DELAY", 0)
            .map(|ms| ms.max(1));
        let timeout_ms = match self.of_exporter("TIMEOUT", |this, name| this.integer(name, 0)) {
            Some(0) => MAX_INTEGER,
            other => other.unwrap_or(10_000),
        };
        let headers = self.of_exporter("HEADERS", |this, name| this.pairs(name, header));
        let attributes = self.pairs("OTEL_RESOURCE_ATTRIBUTES", |key, value| Some((key, value)));
        let export = Export {
            sampler: self.sampler(settings.sample_one_in),
            service_name: self.unless_set("OTEL_SERVICE_NAME", "tracing.service_name", has_name),
            resource_attributes: attributes.unwrap_or_default(),
            max_span_attributes: max_span_attributes.or(max_attributes).unwrap_or(128),
            max_queue_size: max_queue_size.unwrap_or(2048) as usize,
            max_batch_size: max_batch_size.unwrap_or(512) as usize,
            schedule_delay: Duration::from_millis(delay_ms.unwrap_or(5000).into()),
            timeout: Duration::from_millis(timeout_ms.into()),
            headers: headers.into_iter().flatten().collect(),
            ca_file: self.of_exporter("CERTIFICATE", |this, name| this.ca_file(name, settings)),
        };
        for name in std::mem::take(&mut self.unread).into_keys() {
            self.ignore(&name, "Phalanx does not support it");
        }
        export
    }

    fn ca_file(&mut self, name: &str, settings: &TracingSettings) -> Option<PathBuf> {
        let is_set = !settings.ca_file.as_os_str().is_empty();
        let file = self.unless_set(name, "tracing.ca_file", is_set)?;
        if let Err(error) = std::fs::read(&file) {
            self.ignore(name, &format!("failed to read its file: {error}"));
            return None;
        }
        Some(file.into())
    }

    fn sampler(&mut self, one_in: u32) -> Sampler {
        const NAME: &str = "OTEL_TRACES_SAMPLER";
        const ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";
        let name = self.unless_set(NAME, "tracing.sample_one_in", one_in != 1);
        let name = name.unwrap_or_default().to_ascii_lowercase();
        let root_name = name.strip_prefix("parentbased_");
        let named = match root_name.unwrap_or(&name) {
            "always_on" => Some(Sampler::AlwaysOn),
            "always_off" => Some(Sampler::AlwaysOff),
            "traceidratio" => {
                let ratio = |it: &str| it.parse().ok().filter(|it| (0.0..=1.0).contains(it));
                let ratio = self.parsed(ARGUMENT, "a number from 0 to 1", ratio);
                Some(Sampler::TraceIdRatioBased(ratio.unwrap_or(1.0)))
            }
            _ => None,
        };
        if named.is_none() && !name.is_empty() {
            let reason =
                "it must be always_on, always_off or traceidratio, with or without parentbased_";
            self.ignore(NAME, reason);
        }
        if self.take(ARGUMENT).is_some() {
            self.ignore(ARGUMENT, "the sampler takes no argument");
        }
        let root = match (named, one_in) {
            (Some(sampler), _) if root_name.is_none() => return sampler,
            (Some(root), _) => root,
            (None, 0) => Sampler::AlwaysOff,
            (None, 1) => Sampler::AlwaysOn,
            (None, _) => Sampler::TraceIdRatioBased(1.0 / f64::from(one_in)),
        };
        Sampler::ParentBased(Box::new(root))
    }
}

fn header(name: String, value: String) -> Option<(HeaderName, HeaderValue)> {
    let mut value = HeaderValue::try_from(value).ok()?;
    value.set_sensitive(true);
    Some((name.parse().ok()?, value))
}

#[cfg(test)]
mod tests;
