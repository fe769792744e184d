//! Changes users and their roles, through the leader of the catalog.

use super::{Documents, messages::Control};
use crate::{
    error::{DocumentError, Result},
    router::Change,
};
use millpond_metadata::catalog::{AccountChange, Catalog};
use millpond_query::Code;

impl Documents<'_> {
    /// Reads a catalog that has every change that was acknowledged before the call.
    pub async fn read_catalog<T>(self, read: impl FnOnce(&Catalog) -> T) -> Result<T> {
        self.catch_up().await?;
        Ok(read(&self.router.catalog.borrow()))
    }

    /// Commits a change of users, and waits until the reachable nodes have applied it.
    pub async fn change_accounts(self, change: &AccountChange) -> Result<()> {
        self.commit(Control::Account(change.to_bytes().into())).await?;
        self.await_all_nodes().await
    }

    pub(super) async fn change_accounts_here(self, encoded: &[u8]) -> Result<bool> {
        let invalid = || DocumentError::failed(Code::INTERNAL_ERROR, "invalid change of users");
        let change = AccountChange::from_bytes(encoded).ok_or_else(invalid)?;
        Ok(self.cluster().change(Change::Account(change)).await?)
    }
}
