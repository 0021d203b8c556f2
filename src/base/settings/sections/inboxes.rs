//! Sections `[inboxes.NAME]`: the secrets with which senders sign their requests, and retryable rejections.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings of the inbox that the program has registered under the section's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct InboxSettings {
    /// Files that each hold a `whsec_` secret. A request that is signed with one of them needs no token.
    pub secret_files: Vec<PathBuf>,
    /// The codes of rejections that are not final: nothing is stored, and the sender gets 503.
    pub retryable: Vec<String>,
}
