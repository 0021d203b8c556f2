//! [`declare_metrics!`](crate::declare_metrics), with which all crates declare their metrics.

use std::sync::Once;

pub use metrics::{Counter, Gauge, Histogram, Label, SharedString};
use metrics::{Key, Level, Metadata, Recorder};

/// Declares metrics, each as a function that takes the values of its labels and returns the handle of that series.
///
/// The doc comment is the `# HELP` text, and `docs/site/reference.py` reads the same declaration for the reference.
/// A series exists from the first call on. Each call looks it up, so a hot path keeps the handle.
///
/// ```
/// phalanx_core::declare_metrics! {
///     /// Parcels that were sent.
///     fn parcels(carrier) -> Counter = "phalanx_parcels_total";
/// }
///
/// parcels("post").increment(1);
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! declare_metrics {
    ($(
        $(#[doc = $help:literal])+
        $vis:vis fn $function:ident($($label:ident),*) -> $kind:ident = $name:literal;
    )+) => {$(
        $(#[doc = $help])+
        $vis fn $function($($label: impl Into<$crate::api::metrics::SharedString>),*) -> $crate::api::metrics::$kind {
            static METRIC: $crate::api::metrics::Metric = $crate::api::metrics::Metric::new($name, concat!($($help),+));
            METRIC.series(vec![$($crate::api::metrics::Label::new(stringify!($label), $label)),*])
        }
    )+};
}

const METADATA: Metadata<'static> = Metadata::new("phalanx", Level::INFO, None);

/// One declared metric.
#[derive(Debug)]
pub struct Metric {
    key: Key,
    help: &'static str,
    described: Once,
}

impl Metric {
    /// A metric that the recorder does not know yet.
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self {
            key: Key::from_static_name(name),
            help: help.trim_ascii_start(),
            described: Once::new(),
        }
    }

    /// The handle of one series. Labels with an empty value are left out, which is how Prometheus reads them.
    pub fn series<H: Handle>(&self, mut labels: Vec<Label>) -> H {
        labels.retain(|label| !label.value().is_empty());
        let name = || self.key.name_shared();
        let labelled = (!labels.is_empty()).then(|| Key::from_parts(name(), labels));
        metrics::with_recorder(|recorder| {
            (self.described).call_once(|| H::describe(recorder, self));
            H::register(recorder, labelled.as_ref().unwrap_or(&self.key))
        })
    }
}

/// A kind of metric.
pub trait Handle {
    /// Gives the recorder the help text.
    fn describe(recorder: &dyn Recorder, metric: &Metric);
    /// Finds or creates a series.
    fn register(recorder: &dyn Recorder, key: &Key) -> Self;
}

impl Handle for Counter {
    fn describe(recorder: &dyn Recorder, metric: &Metric) {
        recorder.describe_counter(metric.key.name_shared(), None, metric.help.into());
    }

    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_counter(key, &METADATA)
    }
}

impl Handle for Gauge {
    fn describe(recorder: &dyn Recorder, metric: &Metric) {
        recorder.describe_gauge(metric.key.name_shared(), None, metric.help.into());
    }

    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_gauge(key, &METADATA)
    }
}

impl Handle for Histogram {
    fn describe(recorder: &dyn Recorder, metric: &Metric) {
        recorder.describe_histogram(metric.key.name_shared(), None, metric.help.into());
    }

    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_histogram(key, &METADATA)
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    crate::declare_metrics! {
        /// Parcels that
        /// were sent.
        fn parcels(carrier, depot) -> Counter = "parcels_total";
    }

    #[test]
    fn one_declaration_gives_the_help_the_type_and_the_labels() {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || parcels("post", "").increment(2));
        assert_eq!(
            recorder.handle().render().trim_end(),
            "# HELP parcels_total Parcels that were sent.\n\
             # TYPE parcels_total counter\n\
             parcels_total{carrier=\"post\"} 2"
        );
    }
}
