//! Changes users and their roles, through the leader of the catalog.

use super::Metadata;
use crate::{
    error::{DocumentError, Result},
    messages::Control,
    router::Change,
};
use millpond_metadata::catalog::{AccountChange, Catalog};
use millpond_query::Code;

impl Metadata<'_> {
    /// Reads a catalog that has every change that was acknowledged before the call.
    pub async fn read_catalog<T>(self, read: impl FnOnce(&Catalog) -> T) -> Result<T> {
        self.catch_up().await?;
        Ok(read(&self.router.catalog.borrow()))
    }

    /// Commits a change of users, and waits until the reachable nodes have applied it.
    pub async fn change_accounts(self, change: &AccountChange) -> Result<()> {
        self.commit(Control::Account(change.to_bytes().into()), Change::Account(change.clone()))
            .await?;
        self.await_all_nodes().await
    }

    pub(crate) async fn change_accounts_here(self, encoded: &[u8]) -> Result<bool> {
        let invalid = || DocumentError::failed(Code::INTERNAL_ERROR, "invalid change of users");
        let change = AccountChange::from_bytes(encoded).ok_or_else(invalid)?;
        Ok(self.cluster().change(Change::Account(change)).await?)
    }
}
