//! `limit` and `cursor` of the lists of effects and schedules.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use phalanx_cluster::effects::client::Cursor;
use serde_json::Value;

use crate::api::app::App;
use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::operation;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: u64 = 1000;

pub(super) struct Paging {
    pub(super) cursor: Cursor,
    pub(super) limit: usize,
}

impl Paging {
    pub(super) fn read(
        app: &App,
        cursor: Option<&str>,
        limit: Option<&str>,
    ) -> Result<Self, Problem> {
        let cursor = match cursor {
            None => Cursor::default(),
            Some(text) => read_cursor(text)
                .filter(|cursor| cursor.shard < app.router.shards())
                .ok_or_else(|| {
                    Problem::query(
                        "cursor",
                        "`cursor` must be the `next_cursor` of an earlier page",
                    )
                })?,
        };
        let limit = limit.map(|text| query::number("limit", text, 1..=MAX_LIMIT));
        let limit = limit.transpose()?.and_then(|n| usize::try_from(n).ok());
        let limit = limit.unwrap_or(DEFAULT_LIMIT);
        Ok(Self { cursor, limit })
    }
}

pub(super) fn parameters() -> [Value; 2] {
    [operation::limit(DEFAULT_LIMIT as u64), operation::cursor()]
}

pub(super) fn write_cursor(cursor: &Cursor) -> String {
    format!("{}.{}", cursor.shard, URL_SAFE_NO_PAD.encode(&cursor.key))
}

fn read_cursor(text: &str) -> Option<Cursor> {
    let (shard, key) = text.split_once('.')?;
    Some(Cursor {
        shard: shard.parse().ok()?,
        key: URL_SAFE_NO_PAD.decode(key).ok()?,
    })
}
