//! The answers about callers: who they are, their stream tickets, and the audit trail of their actions.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct WhoAmI {
    pub principal: Option<String>,
    pub roles: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Vec<String>>,
    /// The values that replace `{claim:NAME}` in the caller's permissions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, Vec<String>>,
    /// The permissions that have no effect for this caller.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unbound: Vec<UnboundPermission>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UnboundPermission {
    pub permission: String,
    pub reason: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct IssuedTicket {
    pub ticket: String,
    pub expires_in: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AuditPage {
    pub entries: Vec<AuditEntry>,
    pub next_cursor: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AuditEntry {
    pub number: u64,
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    pub principal: String,
    /// The member that received the request.
    pub node: u64,
    pub method: String,
    pub path: String,
    /// The request's JSON body. It is left out if it exceeds 4 KiB or the request was refused.
    pub body: Value,
    /// The response status; null if the client disconnected first.
    pub status: Option<u16>,
}
