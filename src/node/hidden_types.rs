//! The aggregate types that a node has for its own use.

use phalanx_actors::effects::claims::Claim;
use phalanx_actors::format::modules::ModuleLog;
use phalanx_actors::format::retries::RetryLog;
use phalanx_actors::format::unique::UniqueClaim;
use phalanx_actors::runtime::leadership::{Bookkeeping, PhaseLog};
use phalanx_actors::runtime::types::{RegistrationError, TypeRegistry};
use phalanx_auth::audit::Audit;
use phalanx_cluster::effects::calls::outcomes::CallLog;
use phalanx_cluster::effects::schedule::Schedule;
use phalanx_cluster::membership::members::Members;
use phalanx_cluster::unique::PassLog;
use phalanx_erasure::PurgeRequest;
use phalanx_outbox::OutboxLog;

use super::shapes::ShapeLog;

pub(super) fn register(types: &mut TypeRegistry) -> Result<(), RegistrationError> {
    types.register_hidden::<Members>()?;
    types.register_hidden::<Audit>()?;
    types.register_hidden::<Bookkeeping>()?;
    types.register_hidden::<Claim>()?;
    types.register_hidden::<Schedule>()?;
    types.register_hidden::<CallLog>()?;
    types.register_hidden::<OutboxLog>()?;
    types.register_hidden::<ShapeLog>()?;
    types.register_hidden::<PurgeRequest>()?;
    types.register_hidden::<ModuleLog>()?;
    types.register_hidden::<RetryLog>()?;
    types.register_hidden::<UniqueClaim>()?;
    types.register_hidden::<PassLog>()?;
    types.register_hidden::<PhaseLog>()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use phalanx_actors::hidden;

    use super::*;

    #[test]
    fn the_table_has_a_row_for_every_registered_type() {
        let mut types = TypeRegistry::default();
        register(&mut types).unwrap();
        // Gap records have no aggregate.
        let registered = BTreeSet::from_iter(types.hidden_names().chain([hidden::GAP_TYPE]));
        assert_eq!(registered, hidden::TYPES.iter().map(|it| it.name).collect());
    }
}
