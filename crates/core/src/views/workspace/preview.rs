//! Runs records through a view in memory, from empty tables, and computes a digest of the result. Comparing digests
//! tells whether two versions of the view's code agree.
//!
//! Invariant: the digest does not depend on the process, the release, or how the records are batched.

use std::collections::HashMap;
use std::num::Wrapping;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Halt, Loaded, Stored, Workspace};
use crate::api::names::{ShardId, StreamName};
use crate::api::projection::extras::is_derived;
use crate::api::projection::{ColumnKind, Key, Table, Value};
use crate::api::request::{Failure, FailureKind};
use crate::format::record::Record;
use crate::views::state_rows::stored::StateParts;
use crate::views::state_rows::{STATE_TABLE, sorted};
use crate::views::{DecodedEvent, ProjectionDefinition, owner_of};

/// The estimated size of a map entry, including its key.
const ENTRY_BYTES: usize = 128;

/// The rows that a view derives from some records. Unlike the real view, it ignores operators' retries and skips of
/// dead letters.
#[derive(Debug)]
pub struct Preview {
    definition: Arc<ProjectionDefinition>,
    /// Never evicts, so an uncached row does not exist.
    workspace: Workspace,
    /// The sequence number of each aggregate's dead letter.
    letters: HashMap<StreamName, u64>,
    /// The sequence number and the error of the event that was refused last.
    last_refusal: Option<(u64, String)>,
    /// The sum of the hashes of all rows and dead letters.
    digest: Wrapping<u64>,
    row_bytes: usize,
}

impl Preview {
    /// Starts with empty tables.
    #[must_use]
    pub fn new(definition: Arc<ProjectionDefinition>) -> Self {
        Self {
            workspace: Workspace::new(definition.tables.clone(), usize::MAX),
            definition,
            letters: HashMap::new(),
            last_refusal: None,
            digest: Wrapping(0),
            row_bytes: 0,
        }
    }

    /// Applies the next records. Blocks the thread. A refused event becomes a dead letter, as in a real view.
    ///
    /// # Errors
    /// [`FailureKind::NotReady`] if the view's code cannot be run now. The preview must then be discarded.
    pub fn apply(&mut self, records: &[(ShardId, Record)]) -> Result<(), Failure> {
        let mut events = Vec::new();
        for (shard, record) in records {
            self.definition.decode(*shard, record, 1, &mut events);
        }
        self.definition.coalesce(&mut events);
        let mut rest = events.as_slice();
        while !rest.is_empty() {
            let skip = |it: &DecodedEvent| {
                self.letters.contains_key(&it.stream) && !it.supersedes_letter()
            };
            let slice = self.workspace.run(rest, &skip, &|| false);
            let applied;
            (applied, rest) = rest.split_at(slice.applied);
            for event in applied.iter().filter(|it| it.supersedes_letter()) {
                self.remove_letter(&event.stream);
            }
            match slice.halt {
                None => {}
                Some(Halt::Wants(keys)) => self.load(keys),
                Some(Halt::Refused(reason)) => {
                    self.last_refusal = Some((rest[0].sequence_number, reason));
                    self.add_dead_letter(&rest[0]);
                    rest = &rest[1..];
                }
                Some(Halt::Unavailable(reason)) => {
                    return Err(Failure::new(FailureKind::NotReady, reason));
                }
            }
        }
        self.commit();
        Ok(())
    }

    /// If the preview has any dead letter, returns the sequence number and the error of the event that was refused
    /// last. The error may quote the event.
    #[must_use]
    pub fn into_failure(self) -> Option<(u64, String)> {
        self.last_refusal.filter(|_| !self.letters.is_empty())
    }

    /// The digest of all rows and dead letters, excluding a state view's private states. Constant time.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest.0
    }

    /// Returns two digests of the states that a view stores for a Rust aggregate type. The first hashes each state's
    /// bytes as they are. The second hashes them sorted, so that the iteration order of a `HashMap` does not affect it.
    #[must_use]
    pub fn state_digests(&self) -> [u64; 2] {
        let mut digests = RowDigests::default();
        let mut tables = self.definition.tables.iter();
        if let Some(table) = tables.position(|it| it.name == STATE_TABLE) {
            for row in self.rows_of(table) {
                digests.add(&self.definition, table, row);
            }
        }
        let [_, exact, unordered] = digests.sums(&self.definition);
        [exact, unordered]
    }

    /// The digests of all rows, after `stored_form` has converted each value.
    #[must_use]
    pub fn row_digests(&self, stored_form: &dyn Fn(Value) -> Value) -> RowDigests {
        let mut digests = RowDigests::default();
        for table in RowDigests::tables(&self.definition) {
            for row in self.rows_of(table) {
                let row: Vec<Value> = row.iter().cloned().map(stored_form).collect();
                digests.add(&self.definition, table, &row);
            }
        }
        digests
    }

    fn rows_of(&self, table: usize) -> impl Iterator<Item = &[Value]> {
        let keys = self.workspace.slots[table].keys();
        keys.filter_map(move |key| self.workspace.current(table, key))
    }

    /// Estimated memory use. Constant time.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.row_bytes + ENTRY_BYTES * (self.workspace.known() + self.letters.len())
    }

    fn add_dead_letter(&mut self, event: &DecodedEvent) {
        self.remove_letter(&event.stream);
        self.digest += letter_hash(&event.stream, event.sequence_number);
        (self.letters).insert(event.stream.clone(), event.sequence_number);
    }

    fn remove_letter(&mut self, stream: &StreamName) {
        if let Some(sequence) = self.letters.remove(stream) {
            self.digest -= letter_hash(stream, sequence);
        }
    }

    /// Resolves cache misses. A preview has no store, so `keys` are cached as absent. Scans are answered from the
    /// cache; the first scan of a column builds an index for it.
    fn load(&mut self, keys: Vec<(usize, Key)>) {
        let workspace = &mut self.workspace;
        workspace.insert(keys.into_iter().map(|(table, key)| Loaded {
            table,
            key,
            values: None,
        }));
        let mut matches = std::mem::take(&mut workspace.matches);
        for scan in workspace.take_scans() {
            let keys = workspace.slots[scan.table].keys();
            let rows = keys.filter_map(|key| Some((key, workspace.current(scan.table, key)?)));
            matches.scanned(&scan, Vec::new(), rows);
        }
        workspace.matches = matches;
    }

    /// Adds the changes to the digest and the size.
    fn commit(&mut self) {
        let has_key_order = has_key_order(&self.definition);
        for change in self.workspace.changes() {
            let table = &self.definition.tables[change.table];
            if let Stored::Row(old) = change.stored {
                self.digest -= row_hash(table, old, has_key_order);
                self.row_bytes -= row_bytes(old);
            }
            if let Some(new) = change.values {
                self.digest += row_hash(table, new, has_key_order);
                self.row_bytes += row_bytes(new);
            }
        }
        // Keep the column indexes, which `stored` would clear. They stay valid because a preview evicts no rows.
        let matches = std::mem::take(&mut self.workspace.matches);
        self.workspace.stored();
        self.workspace.matches = matches;
    }
}

/// Order-independent digests of a view's rows, with which stored rows are compared with a [`Preview`].
#[derive(Debug, Clone, Default)]
pub struct RowDigests {
    rows: u64,
    /// By aggregate.
    states: HashMap<String, StateParts>,
    /// The estimated memory that the rows take in a preview.
    pub bytes: usize,
}

impl RowDigests {
    /// The indexes of the tables that handlers fill. The store derives the others.
    pub fn tables(definition: &ProjectionDefinition) -> impl Iterator<Item = usize> {
        let tables = definition.tables.iter().enumerate();
        let filled = tables.filter(|(_, it)| !is_derived(&it.name) || it.name == STATE_TABLE);
        filled.map(|(at, _)| at)
    }

    /// Adds a row of the table with this index.
    pub fn add(&mut self, definition: &ProjectionDefinition, table: usize, row: &[Value]) {
        let table = &definition.tables[table];
        self.bytes += ENTRY_BYTES + row_bytes(row);
        self.rows = (self.rows).wrapping_add(row_hash(table, row, has_key_order(definition)));
        if table.name == STATE_TABLE
            && let Some(Value::Text(key)) = row.first()
        {
            let parts = self.states.entry(owner_of(key).to_owned());
            parts.or_default().add(row);
        }
    }

    /// The digest of the rows, followed by the two of [`Preview::state_digests`].
    #[must_use]
    pub fn sums(&self, definition: &ProjectionDefinition) -> [u64; 3] {
        let (mut exact, mut unordered) = (Wrapping(0), Wrapping(0));
        let rules = definition.compiled_sources().0.values().next();
        for mut bytes in (self.states.values()).filter_map(|it| it.state_bytes(&**rules?)) {
            exact += xxh3_64(&bytes);
            bytes.sort_unstable();
            unordered += xxh3_64(&bytes);
        }
        [self.rows, exact.0, unordered.0]
    }
}

/// Whether the order of JSON keys counts in a digest. Modules with `api: 2`, which `has_zones` implies, preserve that
/// order. A Rust source type may not: a `HashMap`'s order differs between runs.
fn has_key_order(definition: &ProjectionDefinition) -> bool {
    definition.has_zones() && definition.compiled_sources().0.is_empty()
}

fn letter_hash(stream: &StreamName, sequence: u64) -> u64 {
    xxh3_64_with_seed(stream.as_str().as_bytes(), sequence)
}

fn row_hash(table: &Table, values: &[Value], has_key_order: bool) -> u64 {
    if table.name == STATE_TABLE {
        return 0;
    }
    let columns = table.columns.iter().zip(values);
    columns.fold(xxh3_64(table.name.as_bytes()), |seed, (column, value)| {
        let hash = |bytes: &[u8]| xxh3_64_with_seed(bytes, seed);
        match value {
            // 0xff never occurs in UTF-8, so null hashes differently from any text.
            Value::Null => hash(&[0xff]),
            Value::Text(json) if !has_key_order && table.kind(&column.name) == ColumnKind::Json => {
                hash(sorted(json).as_deref().unwrap_or(&**json).as_bytes())
            }
            Value::Text(text) => hash(text.as_bytes()),
            Value::Integer(number) => hash(&number.to_le_bytes()),
            Value::Boolean(truth) => hash(&[u8::from(*truth)]),
            Value::Time(time) => hash(&time.as_microsecond().to_le_bytes()),
        }
    })
}

fn row_bytes(values: &[Value]) -> usize {
    let texts = values.iter().map(|value| match value {
        Value::Text(text) => text.len(),
        _ => 0,
    });
    size_of_val(values) + texts.sum::<usize>()
}
