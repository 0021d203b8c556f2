//! Sections `[inboxes.NAME]`: the secrets with which senders sign their requests, and which rejections a sender should
//! retry.

pub(crate) mod sources;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, section};

section! {
    /// `[inboxes.NAME]`: the settings of one inbox, defined in Rust or in a module.
    #[non_exhaustive]
    pub struct InboxSettings {
        /// "standard", "stripe", "github" or "shopify"; see `docs/modules/webhooks.md`. Required if a module defines
        /// the inbox and it has secrets. For an inbox in Rust, the default is "standard".
        #[serde(skip_serializing_if = "Option::is_none")]
        pub signature: Option<SignatureScheme>,
        /// Files that each hold a secret. A request that is signed with one of them needs no token.
        pub secret_files: Vec<PathBuf>,
        /// The codes of rejections that are not final: nothing is stored, and the sender gets 503.
        pub retryable: Vec<String>,
        /// The modules that may define this inbox. Without this key, a deployment that adds such a module needs
        /// `deploy:*`. See `docs/modules/contexts.md`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub modules: Vec<String>,
    }
}

/// How the sender of a webhook signs it. Each is an HMAC-SHA256.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SignatureScheme {
    /// Standard Webhooks, in `webhook-signature` or `svix-signature`.
    #[default]
    Standard,
    /// In `Stripe-Signature`.
    Stripe,
    /// In `X-Hub-Signature-256`.
    GitHub,
    /// In `X-Shopify-Hmac-Sha256`.
    Shopify,
}

impl Setting for SignatureScheme {}
