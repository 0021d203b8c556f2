//! The view from which a policy's `[claims.NAME]` reads a caller's claim, and the requirements on that view.

use phalanx_actors::projection::{ColumnKind, ColumnType, Table};
use phalanx_actors::views::ProjectionDefinition;
use serde::{Deserialize, Serialize};

/// The maximum number of values in one claim, and of the patterns that one policy pattern may expand to.
pub const MAX_VALUES: usize = 256;

/// Where a policy reads a caller's claim from. Sent between nodes as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClaimSource {
    pub name: String,
    pub view: String,
    /// The name of the view's column that holds the principal, or a list of principals.
    pub principal: String,
    /// The name of the view's column that holds the claim's value, or a list of values.
    pub value: String,
    /// The modules that may define the view; empty if the policy does not say. The node that asks checks it.
    #[serde(skip)]
    pub modules: Vec<String>,
}

/// Why a view cannot supply a claim.
#[derive(Debug, thiserror::Error)]
pub enum UnfitView {
    #[error("there is no such view")]
    Missing,
    #[error(
        "the view is not scoped by aggregate. If it failed to process an event that revokes access, the affected \
         rows could not be identified, and the caller would keep that access"
    )]
    Unscoped,
    #[error("the view is computed on demand, so it has no rows to search")]
    OnDemand,
    #[error("the view has no visible column `{name}` that is {expected}")]
    Column {
        name: String,
        expected: &'static str,
    },
}

impl ClaimSource {
    /// Checks that `view` can supply this claim.
    pub fn check(&self, view: Option<&ProjectionDefinition>) -> Result<(), UnfitView> {
        if view.is_some_and(ProjectionDefinition::is_on_demand) {
            return Err(UnfitView::OnDemand);
        }
        let table = view.and_then(|view| view.tables.first());
        self.columns(table.ok_or(UnfitView::Missing)?).map(drop)
    }

    /// Returns the indexes of the principal column and the value column.
    pub fn columns(&self, table: &Table) -> Result<(usize, usize), UnfitView> {
        use ColumnType::{Integer, Text};
        if !table.is_scoped() {
            return Err(UnfitView::Unscoped);
        }
        let find = |name: &str, types: &[ColumnType], expected| {
            let found = table.columns.iter().position(|column| {
                column.name == name
                    && !column.hidden
                    && types.contains(&column.column_type)
                    && matches!(table.kind(name), ColumnKind::Plain | ColumnKind::List)
            });
            let name = name.to_owned();
            found.ok_or(UnfitView::Column { name, expected })
        };
        Ok((
            find(&self.principal, &[Text], "text or a list")?,
            find(&self.value, &[Text, Integer], "text, an integer or a list")?,
        ))
    }
}
