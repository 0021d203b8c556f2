//! The answer of `/v1/modules/{module}/contract`.

use phalanx_actors::modules::contracts::Item;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What other modules may import from a module.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModuleContract {
    pub name: String,
    pub exports: Vec<Item>,
}

impl ModuleContract {
    /// Gives each export the form in which an importer gets it.
    pub fn new(name: String, exports: &[Item]) -> Self {
        let exports = exports.iter().map(Item::published).collect();
        Self { name, exports }
    }
}
