//! Asks whether every member of the cluster reads a data format.

use phalanx_actors::request::Failure;

use super::Router;

impl Router {
    /// The handshake refuses every release without modules.
    #[doc(hidden)]
    #[must_use]
    pub fn predates_modules(&self) -> bool {
        false
    }

    /// [`Self::accepts_format`] for format 3.
    #[doc(hidden)]
    pub async fn accepts_format_3(&self) -> bool {
        self.accepts_format(3).await
    }

    /// Whether every member is known to support this data format.
    #[doc(hidden)]
    pub async fn accepts_format(&self, format: u32) -> bool {
        self.accepts_format_now(format)
    }

    /// See [`Self::accepts_format`].
    #[doc(hidden)]
    #[must_use]
    pub fn accepts_format_now(&self, format: u32) -> bool {
        self.0.model.require_format(format, "this").is_ok()
    }

    /// Fails unless [`Self::accepts_format`] is true. `what` names the feature in the error message.
    #[doc(hidden)]
    pub async fn require_format(&self, format: u32, what: &str) -> Result<(), Failure> {
        self.0.model.require_format(format, what)
    }
}
