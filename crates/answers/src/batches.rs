//! `POST /v1/commands`: the request, which the node reads without copying, and the results.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::AnyObject;

/// The most commands or transactions in one batch.
pub const MAX_ITEMS: usize = 1000;

// The items stay text at first, so that an error can name the item.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline, extend("examples" = [{"commands": []}]))]
pub struct Batch<'a> {
    #[serde(borrow)]
    #[schemars(default, with = "Vec<BatchCommand<'_>>", length(max = MAX_ITEMS))]
    pub commands: Option<Vec<&'a RawValue>>,
    /// Named transactions, in place of `commands` and without `keys`.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "Vec<BatchTransaction<'_>>", length(max = MAX_ITEMS))]
    pub transactions: Option<Vec<&'a RawValue>>,
    /// With `lasting`, the commands' idempotency keys never expire, and a retry of a rejected command returns the same rejection.
    #[schemars(default, with = "Keys")]
    pub keys: Option<Keys>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Keys {
    Lasting,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct BatchCommand<'a> {
    #[serde(borrow)]
    pub aggregate_type: Cow<'a, str>,
    #[serde(borrow)]
    pub aggregate_id: Cow<'a, str>,
    #[serde(borrow)]
    pub command: Cow<'a, str>,
    #[serde(borrow)]
    #[schemars(with = "AnyObject")]
    pub body: Option<&'a RawValue>,
    #[schemars(default, with = "String")]
    pub idempotency_key: Option<String>,
    /// A sequence number, or a value in the syntax of `If-Match`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["integer", "string"]))]
    pub if_match: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "String")]
    pub occurred_at: Option<String>,
    /// As `Phalanx-Metadata`.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "BTreeMap<String, String>")]
    pub metadata: Option<&'a RawValue>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct BatchTransaction<'a> {
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    #[serde(borrow)]
    #[schemars(with = "AnyObject")]
    pub body: Option<&'a RawValue>,
    #[schemars(default, with = "String")]
    pub idempotency_key: Option<String>,
    #[schemars(default, with = "String")]
    pub occurred_at: Option<String>,
    /// As `Phalanx-Metadata`.
    #[serde(borrow)]
    #[schemars(default, with = "BTreeMap<String, String>")]
    pub metadata: Option<&'a RawValue>,
}

// The node writes this by hand, because it has each `body` as bytes already.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct BatchResults {
    pub results: Vec<BatchResult>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct BatchResult {
    pub status: u16,
    #[schemars(with = "AnyObject")]
    pub body: Value,
    pub replayed: bool,
}
