//! `phalanx export --data-dir --allow-loss`: exports a damaged directory's readable events, and lists the
//! losses.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::BytesMut;
use phalanx_actors::runtime::shapes::Shapes;
use phalanx_http::{Exporter, OmittedCounter};
use phalanx_journal::Journal;

use super::{CHUNK_BYTES, Failed, Missing, Output};
use crate::node::shapes;

pub(super) fn export(
    data_dir: &Path,
    shapes: &Shapes,
    exporter: &Exporter<'_>,
    out: &mut Output,
) -> Result<Missing, Failed> {
    let mut losses = Vec::new();
    let (journal, identity) = Journal::open_read_only(data_dir).or_else(|error| {
        losses.push(format!(
            "skipped a file or part of it, which may have held events: {error}"
        ));
        Journal::open_damaged(data_dir)
    })?;
    let catalog = shapes::in_damaged_directory(data_dir, &journal, identity.shards)?;
    let _installed = shapes::install(shapes, &catalog)?;
    let (mut lines, mut omitted) = (BytesMut::new(), OmittedCounter::default());
    for shard in 0..identity.shards {
        let Some(salvage) = journal.salvage(shard) else {
            losses.push(format!(
                "all of shard {shard}, because this directory has no replica of it"
            ));
            continue;
        };
        let loss = salvage.read(|record, is_erased| {
            omitted.observe(record)?;
            match is_erased {
                true => omitted.observe_erased(record),
                false => exporter.put(&mut lines, shard, record)?,
            }
            if lines.len() >= CHUNK_BYTES {
                out.write(&lines.split())?;
            }
            Ok::<(), Failed>(())
        })?;
        for (stream, sequences) in &loss.events {
            if exporter.includes(stream) {
                losses.push(format!("{stream} lacks events {}", ranges(sequences)));
            }
        }
        if loss.may_be_incomplete {
            losses.push(format!(
                "the index of shard {shard} does not cover the damaged part of its log, so the losses cannot all \
                 be listed: any aggregate of that shard may lack its newest events, be exported although it was \
                 erased, or be missing altogether"
            ));
        }
    }
    out.write(&lines)?;
    Ok(Missing {
        omitted: Some(omitted.total()),
        losses,
        ..Missing::default()
    })
}

/// Formats numbers as ranges: `1-3, 7`.
fn ranges(numbers: &BTreeSet<u64>) -> String {
    let numbers = Vec::from_iter(numbers.iter().copied());
    let runs = numbers.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u64::to_string).collect(),
    });
    Vec::from_iter(runs).join(", ")
}
