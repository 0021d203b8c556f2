//! Which modules the settings allow to use an endpoint, an inbox or a view.

use super::{Kind, Part};
use crate::modules::manifest::Manifest;

/// What a section gives to the module that uses its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// An endpoint, with its secrets.
    Endpoint,
    /// The messages for an inbox.
    Inbox,
    /// The authority of a view from which the policy takes a claim.
    View,
}

/// The `modules` of a section.
#[derive(Debug, Clone)]
pub struct Listing {
    /// What the section gives.
    pub resource: Resource,
    /// The resource's name.
    pub name: String,
    /// The modules that may use it; empty if the section does not say.
    pub modules: Vec<String>,
}

impl Listing {
    /// Whether it lists only other modules.
    #[must_use]
    pub fn excludes(&self, module: &str) -> bool {
        !self.modules.is_empty() && !self.modules.iter().any(|it| it == module)
    }

    /// Whether it is about this resource.
    #[must_use]
    pub fn is_of(&self, resource: Resource, name: &str) -> bool {
        self.resource == resource && self.name == name
    }

    /// Whether a module uses the resource.
    #[must_use]
    pub fn is_used_by(&self, manifest: &Manifest) -> bool {
        match self.resource {
            Resource::Endpoint => manifest.calls.iter().any(|it| it.endpoint == self.name),
            Resource::Inbox => manifest.inboxes.iter().any(|it| it.name == self.name),
            Resource::View => manifest.owns(Part::new(Kind::View, &self.name)),
        }
    }
}
