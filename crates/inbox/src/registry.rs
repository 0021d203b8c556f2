//! The `[inboxes.NAME]` sections of the settings. A section may exist before the module that defines its inbox
//! is deployed.

use std::collections::BTreeMap;

use phalanx_actors::runtime::inboxes::InboxRegistry;
use phalanx_base::settings::InboxSettings;
use phalanx_base::util::secret::SecretError;
use phalanx_net::webhook_signature::Verifier;

use crate::metrics;

/// A section `[inboxes.NAME]` that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InboxSetupError {
    #[error(
        "`inboxes.{name}`: this binary has no such inbox; its inboxes are {known:?}. If a module defines the \
         inbox, also set `signature` to \"standard\", \"stripe\", \"github\" or \"shopify\""
    )]
    Unknown {
        name: String,
        known: Vec<&'static str>,
    },
    #[error("`inboxes.{name}`: {source}")]
    Secret { name: String, source: SecretError },
}

impl InboxSetupError {
    /// A settings key that locates the faulty section.
    pub fn key(&self) -> String {
        let (Self::Unknown { name, .. } | Self::Secret { name, .. }) = self;
        format!("inboxes.{name}.secret_files")
    }
}

#[derive(Debug)]
struct Section {
    verifier: Option<Verifier>,
    retryable: Vec<String>,
}

/// The sections `[inboxes.NAME]` of a node, by name.
#[derive(Debug, Default)]
pub struct Inboxes(BTreeMap<String, Section>);

impl Inboxes {
    /// Loads each inbox's secrets. If the inbox is not compiled in, a section with secrets must also set
    /// `signature`. Otherwise a misspelt section name would be taken for the inbox of a module that is not
    /// deployed yet, and the intended inbox would stay unprotected.
    pub fn new(
        program: &InboxRegistry,
        settings: &BTreeMap<String, InboxSettings>,
    ) -> Result<Self, InboxSetupError> {
        program
            .iter()
            .for_each(|it| metrics::register_inbox(it.name));
        let mut sections = BTreeMap::new();
        for (name, section) in settings {
            if program.get(name).is_none()
                && section.signature.is_none()
                && !section.secret_files.is_empty()
            {
                let (name, known) = (name.clone(), program.iter().map(|it| it.name).collect());
                return Err(InboxSetupError::Unknown { name, known });
            }
            let section = Section {
                verifier: Self::read_secrets(name, section)?,
                retryable: section.retryable.clone(),
            };
            sections.insert(name.clone(), section);
        }
        Ok(Self(sections))
    }

    pub fn read_secrets(
        name: &str,
        section: &InboxSettings,
    ) -> Result<Option<Verifier>, InboxSetupError> {
        let files = &section.secret_files;
        let secrets = (!files.is_empty())
            .then(|| Verifier::read(section.signature.unwrap_or_default(), files));
        secrets
            .transpose()
            .map_err(|source| InboxSetupError::Secret {
                name: name.to_owned(),
                source,
            })
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The rejections that the settings make retryable for every command of the inbox.
    pub(crate) fn retryable(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], |it| &it.retryable)
    }

    pub fn verifier(&self, name: &str) -> Option<&Verifier> {
        self.0.get(name)?.verifier.as_ref()
    }
}
