//! The old names of renamed methods, kept for compatibility with earlier releases.

use std::collections::BTreeSet;

use phalanx_net::NodeId;
use phalanx_net::status::MembershipChangeOutcome;

use crate::group::Group;

#[doc(hidden)]
impl Group {
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.has_replica()
    }

    pub async fn reshape(
        &self,
        voters: &BTreeSet<NodeId>,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<MembershipChangeOutcome, String> {
        self.change_membership(voters, reachable).await
    }
}
