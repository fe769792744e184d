//! Gives the copies of a collection the indexes of its home.
//!
//! They travel in the home's journal. A copy requests them only with the history, or in active
//! mode.

use crate::{
    Regions,
    messages::{Call, Result, caller, unavailable},
    worker::Worker,
};
use millpond_bson::Document;
use millpond_metadata::catalog::Namespace;
use millpond_router::options_of;
use millpond_runtime::Rt;
use std::time::Duration;

/// Interval at which an active copy requests the indexes of its home.
const POLL: Duration = Duration::from_secs(1);

impl Regions {
    /// Returns the name of the collection that has a topic, unless it is a view.
    fn indexed(&self, topic: &str) -> Option<Namespace> {
        let collection = self.core.catalog.borrow().topic(topic)?.collection.clone()?;
        (!options_of(&collection).contains_key("viewOn")).then(|| collection.namespace.clone())
    }

    /// Returns the specifications of the indexes that are ready in this region.
    pub(crate) async fn index_specs(&self, topic: &str) -> Result<Vec<Document>> {
        let (Some(name), caller) = (self.indexed(topic), self.patient_caller()) else {
            return Ok(Vec::new());
        };
        Box::pin(self.core.documents(&caller).indexes().index_specs(&name))
            .await
            .map_err(unavailable)
    }

    /// Makes a copy have exactly these indexes, and waits until they are built.
    pub(crate) async fn adopt_indexes(&self, topic: &str, specs: Vec<Document>) -> Result<()> {
        let (Some(name), caller) = (self.indexed(topic), caller()) else { return Ok(()) };
        let adopted = self.core.documents(&caller).indexes().adopt_indexes(&name, specs).await;
        adopted.map_err(|why| unavailable(format_args!("cannot copy the indexes of {name}: {why}")))
    }
}

impl Worker {
    /// Keeps the indexes of an active copy like those of its home.
    pub(crate) async fn follow_indexes(&self) {
        if self.role.number > 0 || self.role.home == self.role.me {
            return;
        }
        loop {
            self.core.rt.sleep(POLL).await;
            let is_reachable =
                || self.regions.contacts.get(self.role.home).is_reachable(self.core.rt.mono());
            self.persist(async || if is_reachable() { self.copy_indexes().await } else { Ok(()) })
                .await;
        }
    }

    /// Adopts the indexes that the home has now. The worker of the first shard does that for all.
    pub(crate) async fn copy_indexes(&self) -> Result<()> {
        let (role, mut adopted) = (&self.role, None);
        if !role.is_collection || role.number > 0 {
            return Ok(());
        }
        loop {
            let reply = self.regions.call_region(role.home, Call::Indexes(role.topic.clone()));
            let specs: Vec<Document> = reply.await?.decode()?;
            // Otherwise they may have replaced newer ones from the journal.
            if adopted.replace(specs.clone()).is_some_and(|it| it == specs) {
                return Ok(());
            }
            self.check_current()?;
            Box::pin(self.regions.adopt_indexes(&role.topic, specs)).await?;
        }
    }
}
