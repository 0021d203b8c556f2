//! Finds out which runtime the modules of an export had, before they are loaded. A module's file does not say so.

use std::collections::BTreeSet;
use std::io;

use phalanx_base::settings::Settings;
use tokio::io::AsyncRead;

use super::cloud_event::CloudEvent;
use super::input::{Input, Next};

/// The aggregate types whose exported events name no runtime. Stops at a bad event, which the import then reports.
pub async fn types_of_first_runtime(
    reader: impl AsyncRead + Unpin,
    settings: &Settings,
) -> io::Result<BTreeSet<String>> {
    let mut input = Input::new(reader, settings.transport.max_message_bytes);
    let mut types = BTreeSet::new();
    loop {
        match input.next::<CloudEvent<'_>>().1 {
            Ok(Next::Event((event, _))) => {
                types.extend(event.type_without_runtime().map(str::to_owned))
            }
            Ok(Next::Incomplete) => input.fill().await?,
            Ok(Next::End) | Err(_) => return Ok(types),
        }
    }
}
