//! Allocates producer ids on core 0, from ranges that are reserved in the catalog.

use crate::core::Core;
use millpond_runtime::CoreId;
use millpond_wire::messages::{Failure, InitProducerReply};
use std::rc::Rc;

/// Producer ids reserved at a time. Unused ids are lost in a crash, which is harmless with 2^63 of
/// them.
const PRODUCER_IDS: u64 = 1_000;
/// Unguessable bits of a producer id. A client that guessed another producer's id could consume its
/// sequence numbers or fence it.
const PRODUCER_ID_SECRET_BITS: u32 = 24;

impl Core {
    /// A fresh producer id, from any core.
    pub async fn init_producer(self: &Rc<Self>) -> Result<InitProducerReply, Failure> {
        self.at(CoreId(0), |core| async move { core.init_producer_here().await }).await?
    }

    async fn init_producer_here(self: &Rc<Self>) -> Result<InitProducerReply, Failure> {
        loop {
            if let Some(number) = self.meta_log.next_producer_number() {
                let secret = self.config.fake_credentials.keyed_hash(&format!("producer {number}"))
                    >> (64 - PRODUCER_ID_SECRET_BITS);
                return Ok(InitProducerReply {
                    producer_id: number << PRODUCER_ID_SECRET_BITS | secret,
                    epoch: 0,
                });
            }
            let _guard = self.meta_log.lock().await;
            if self.meta_log.has_producer_numbers() {
                continue;
            }
            let term = self.ensure_meta_leader().await?;
            let (ids, plan) = self.catalog.borrow().plan_producers(PRODUCER_IDS);
            self.commit_plan(plan, term).await?;
            self.meta_log.set_producer_numbers(ids);
        }
    }
}
