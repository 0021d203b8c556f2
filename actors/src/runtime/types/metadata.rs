//! Keeps a command's metadata within the module that received it. The program's Rust types count as one module.

use super::TypeRegistry;
use crate::format::effects::Delivery;
use crate::hidden::SCHEDULE_TYPE;

/// Stands for the program. No module has this name.
const PROGRAM: &str = "";

impl TypeRegistry {
    /// Whether an effect of the type `source` takes the metadata of its event along.
    pub(crate) fn passes_metadata(&self, source: &str, delivery: &Delivery) -> bool {
        // A schedule only keeps a client's command for later.
        if source == SCHEDULE_TYPE {
            return true;
        }
        match delivery.command.transaction() {
            Some(name) => self.is_with_transaction(source, name),
            None => (self.module_of(source))
                .is_some_and(|it| Some(it) == self.module_of(delivery.target.aggregate_type())),
        }
    }

    /// Whether a type and a named transaction are of one module.
    pub(crate) fn is_with_transaction(&self, kind: &str, transaction: &str) -> bool {
        let module = match self.module_transaction(transaction) {
            Some(code) => Some(code.module()),
            None => self.transaction(transaction).map(|_| PROGRAM),
        };
        module.is_some() && module == self.module_of(kind)
    }

    /// `None` for a hidden or unknown type.
    fn module_of(&self, kind: &str) -> Option<&str> {
        let (_, known) = self.types.get(kind)?;
        Some(known.rules.module_code().map_or(PROGRAM, |it| it.name()))
    }
}
