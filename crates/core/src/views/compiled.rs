//! The Rust aggregate types whose events a view reads. Unlike a module's code, their code can change with a new binary,
//! without any deployment check. The read side keeps a sample of their events to detect such changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::format::erasure;
use crate::format::record::{Record, RecordView};
use crate::replay::fold::guarded;
use crate::replay::rules::Rules;

/// A view's Rust source types, by name.
#[derive(Debug, Clone, Default)]
pub struct CompiledSources(pub(crate) BTreeMap<&'static str, Arc<dyn Rules>>);

impl CompiledSources {
    /// Whether the view has no Rust source.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The type names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied()
    }

    /// Calls `each` once per event in `record`, with a hash of the event's aggregate type, name and stored version.
    /// Does nothing if the record is not of a source type.
    pub fn event_kinds(&self, record: &Record, mut each: impl FnMut(u64)) {
        let Some((rules, view)) = self.open(record) else {
            return;
        };
        let events = view.events().map_while(Result::ok);
        for (name, version) in events.filter_map(|event| rules.identify(&event)) {
            let seed = xxh3_64_with_seed(rules.name().as_bytes(), version.into());
            each(xxh3_64_with_seed(name.as_bytes(), seed));
        }
    }

    /// Whether the record is of a source type, is not erased, and decodes in this binary.
    #[must_use]
    pub fn can_decode(&self, record: &Record) -> bool {
        self.open(record).is_some_and(|(rules, view)| {
            guarded(|| Ok(rules.decode_all(&view).is_ok())) == Ok(true)
        })
    }

    fn open<'a>(&self, record: &'a Record) -> Option<(&dyn Rules, RecordView<'a>)> {
        let rules = self.0.get(record.stream.aggregate_type());
        let rules = rules.filter(|_| !erasure::is_erased(record))?;
        Some((&**rules, RecordView::open(&record.bytes).ok()?))
    }
}
