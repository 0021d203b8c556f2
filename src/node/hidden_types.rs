//! The aggregate types that a node has for its own use.

use phalanx_actors::effects::claims::Claim;
use phalanx_actors::format::modules::ModuleLog;
use phalanx_actors::runtime::leadership::Bookkeeping;
use phalanx_actors::runtime::types::{RegistrationError, TypeRegistry};

use super::shapes::ShapeLog;
use crate::auth::audit::Audit;
use crate::cluster::effects::calls::outcomes::CallLog;
use crate::cluster::effects::schedule::Schedule;
use crate::cluster::membership::members::Members;
use crate::erasure::PurgeRequest;
use crate::outbox::OutboxLog;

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
    Ok(())
}
