//! Copies what a stream with a home has from before this region began to apply its journal.
//!
//! Each partition pulls from the home, up to an end that no failover voids. That happens twice:
//! first until it is close behind, while the applier passes over the records that do not fit; then
//! once more, while the applier waits. The region then has all, and can become the home.

use crate::{
    messages::{PartitionCall, Pull, Result},
    worker::Worker,
};
use millpond_metadata::catalog::regions::Lack;
use millpond_runtime::{Offset, Rt};

/// How long a pass may take for the copy to count as close behind.
const CLOSE_NS: u64 = 2_000_000_000;

impl Worker {
    /// Performs the stage that the role names.
    pub(crate) async fn copy_history(&self) {
        let (Some(stage), None) = (self.role.lack, self.role.former_home) else { return };
        let home = self.role.home;
        let mut cursor = self.load_cursor(home).await;
        let cut = loop {
            let began = self.core.rt.mono();
            let (end, cut) = self.persist(async || self.confirmed_end().await).await;
            let pull = Pull { until: Some(end), ..Pull::default() };
            if self.role.is_collection {
                while cursor.next < end {
                    cursor.next = self
                        .persist(async || {
                            self.replay_page(Pull { from: cursor.next, ..pull.clone() }).await
                        })
                        .await;
                    self.save_cursor(home, &mut cursor).await;
                }
            } else {
                while self.persist(async || self.committed_end().await).await < end {
                    self.persist(async || self.copy_page(pull.clone()).await).await;
                }
            }
            if stage == Lack::Joining || self.core.rt.mono() - began < CLOSE_NS {
                break cut;
            }
        };
        self.persist(async || self.copy_indexes().await).await;
        if stage == Lack::Joining {
            // Until then, the copy may be ahead of the others.
            self.persist(async || self.regions.await_applied(home, cut, true).await).await;
        } else if self.role.is_collection {
            self.persist(async || self.save_position(home, cursor.next).await).await;
        }
        self.state.has_history.set(true);
    }

    async fn confirmed_end(&self) -> Result<(Offset, Offset)> {
        let call = self.address().call(PartitionCall::ConfirmedEnd);
        self.regions.call_region(self.role.home, call).await?.decode()
    }

    async fn copy_page(&self, pull: Pull) -> Result<()> {
        let (piece, _, _memory) = self.pull_piece(self.role.home, pull).await?;
        self.extend(&piece).await?;
        self.committed_end().await?;
        self.expire(piece.start)
    }

    /// Returns the offset after the page.
    async fn replay_page(&self, pull: Pull) -> Result<Offset> {
        let (page, _memory) = self.pull(self.role.home, pull).await?;
        let changes = vec![(self.address(), crate::messages::unpack(&page.packed)?)];
        self.regions.replay(&changes, None).await.map(|()| page.next)
    }
}
