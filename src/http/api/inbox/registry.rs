//! The inboxes that a node serves: those that the program registered, with the secrets that the settings name.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_actors::runtime::inboxes::{InboxDefinition, InboxRegistry};
use phalanx_base::settings::InboxSettings;
use phalanx_base::util::secret::SecretError;
use phalanx_net::webhook_signature::WebhookSecrets;

use crate::metrics;

/// A section `[inboxes.NAME]` that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InboxSetupError {
    #[error("`inboxes.{name}`: this program has no such inbox; it has {known:?}")]
    Unknown {
        name: String,
        known: Vec<&'static str>,
    },
    #[error("`inboxes.{name}`: {source}")]
    Secret { name: String, source: SecretError },
}

impl InboxSetupError {
    /// A key of the section, to tell where it is defined.
    pub fn key(&self) -> String {
        let (Self::Unknown { name, .. } | Self::Secret { name, .. }) = self;
        format!("inboxes.{name}.secret_files")
    }
}

#[derive(Debug)]
pub(super) struct ServedInbox {
    pub(super) definition: Arc<InboxDefinition>,
    pub(super) secrets: Option<WebhookSecrets>,
    pub(super) retryable: Vec<String>,
}

/// The inboxes of a node, by name.
#[derive(Debug, Default)]
pub struct Inboxes(BTreeMap<&'static str, ServedInbox>);

impl Inboxes {
    /// Reads the secrets. A misspelt section is refused, because it would leave its inbox without them.
    pub fn new(
        registry: &InboxRegistry,
        settings: &BTreeMap<String, InboxSettings>,
    ) -> Result<Self, InboxSetupError> {
        let mut inboxes = BTreeMap::new();
        for definition in registry.iter() {
            metrics::describe_inbox(definition.name);
            let inbox = ServedInbox {
                definition: Arc::clone(definition),
                secrets: None,
                retryable: Vec::new(),
            };
            inboxes.insert(definition.name, inbox);
        }
        for (name, section) in settings {
            let Some(inbox) = inboxes.get_mut(name.as_str()) else {
                let (name, known) = (name.clone(), inboxes.into_keys().collect());
                return Err(InboxSetupError::Unknown { name, known });
            };
            inbox.secrets = Self::read_secrets(name, section)?;
            inbox.retryable.clone_from(&section.retryable);
        }
        Ok(Self(inboxes))
    }

    pub fn read_secrets(
        name: &str,
        section: &InboxSettings,
    ) -> Result<Option<WebhookSecrets>, InboxSetupError> {
        let files = &section.secret_files;
        let secrets = (!files.is_empty()).then(|| WebhookSecrets::read(files));
        secrets
            .transpose()
            .map_err(|source| InboxSetupError::Secret {
                name: name.to_owned(),
                source,
            })
    }

    pub(super) fn get(&self, name: &str) -> Option<&ServedInbox> {
        self.0.get(name)
    }

    pub(super) fn definitions(&self) -> impl Iterator<Item = &InboxDefinition> {
        self.0.values().map(|inbox| &*inbox.definition)
    }
}
