//! Runs the steps of a purge, which removes erased data, on the view store's writer.

use super::Writer;
use crate::pipeline::work::PurgeWork;
use crate::state::error::StoreError;
use crate::store::sqlite::file::shows_damage;

impl Writer {
    pub(super) async fn handle_purge(&mut self, work: PurgeWork) {
        // Ignore failures to send the reply: the caller may be gone, and every step is safe to repeat.
        match work {
            PurgeWork::Note { purges, reply } => {
                let noted = self.store.note_purges(&purges).await;
                let _gone = reply.send(noted.inspect_err(|error| self.store.report(error)));
            }
            PurgeWork::Inventory { reply } => {
                let inventory = self.store.inventory().await;
                let _gone = reply.send(inventory.inspect_err(|error| self.store.report(error)));
            }
            PurgeWork::Drop {
                build,
                with_view,
                reply,
            } => {
                self.ledgers.remove(&build.id);
                self.loads.retain(|it| it.build.id != build.id);
                let dropped = self.store.drop_unused(&build, with_view).await;
                if let Err(error) = &dropped {
                    self.store.roll_back().await;
                    self.store.report(error);
                }
                let _gone = reply.send(dropped);
            }
            PurgeWork::Compact { wanted, reply } => {
                let compacted = self.store.compact(wanted).await;
                if let Err(error) = &compacted
                    && matches!(error, StoreError::Sql(cause) if shows_damage(cause))
                {
                    self.store.report(error);
                }
                let _gone = reply.send(compacted);
            }
        }
    }
}
