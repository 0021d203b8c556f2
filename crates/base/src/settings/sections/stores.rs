//! Sections `[stores.NAME]`: additional databases for views.

use super::projections::StoreText;
use crate::settings::declaration::section;

section! {
    /// One `[stores.NAME]` section.
    #[non_exhaustive]
    pub struct StoreSettings {
        /// "sqlite" for the file `views-NAME.sqlite` in the data directory, or the URL of a PostgreSQL database that no
        /// other store uses. The password is never shown.
        pub url: StoreText = StoreText("sqlite".to_owned()),
        /// The ids of the "query" nodes that host this store; empty means all of them.
        pub nodes: Vec<u64>,
    }
}
