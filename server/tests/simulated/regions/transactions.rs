//! A transactional producer that is its own coordinator. Each transaction has one record, and a
//! producer id of its own.

use super::{
    plan::Subject,
    workload::{Client, Verdict},
};
use millpond_batch::{Builder, Compression, Marker, Producer};
use millpond_runtime::Rt;
use std::time::Duration;

/// The ids of these producers begin here.
const FIRST_PRODUCER: u64 = 1 << 40;
/// How long a transaction stays open, at most. Some are open when a move begins.
const OPEN_MS_MAX: u64 = 600;

impl Client {
    pub(super) async fn transact(self, subject: Subject) {
        self.repeat(None, async || self.transact_once(subject).await).await;
    }

    async fn transact_once(&self, subject: Subject) {
        let (id, mut write) = self.begin(subject, vec![0]);
        let Some(offset) = self.open(subject.name, id).await else { return };
        self.rt.sleep(Duration::from_millis(self.below(OPEN_MS_MAX))).await;
        let commit = offset.is_some() && self.below(4) > 0;
        let is_certain = loop {
            match self.end(subject.name, id, commit).await {
                Some(is_certain) => break is_certain,
                None => self.back_off().await,
            }
        };
        if commit && !is_certain {
            write.verdict = Verdict::Unknown;
        } else if commit {
            self.mark("transactions of producers");
            (write.verdict, write.offset) = (self.acknowledged(), offset);
        }
        self.workload.history.borrow_mut().transactional.insert(id);
        self.record(id, write);
    }

    /// Sends the record, unless there is no leader. Returns its offset if it is acknowledged.
    async fn open(&self, topic: &'static str, id: u64) -> Option<Option<u64>> {
        let mut batch = Builder::new(Compression::None, 0);
        let headers: [(&[u8], Option<&[u8]>); 0] = [];
        batch.set_transactional();
        batch.append(1_700_000_000_000, Some(&id.to_le_bytes()), None, &headers);
        let producer = Producer { id: (FIRST_PRODUCER + id) as i64, epoch: 0, base_sequence: 0 };
        let batch = batch.build(Some(producer)).unwrap();
        let response = self.call(self.leader_of(topic)?, async move |core| {
            let mut outcome = core.produce(topic, 0, batch, true, Some(0)).await;
            outcome.wait().await;
            outcome.into_result().ok()
        });
        Some(response.await.flatten().map(|produced| produced.base_offset.0))
    }

    /// Tries once to write the marker. Returns false if a failover may have ended the transaction:
    /// a former home aborts those that no coordinator of the server claims.
    async fn end(&self, topic: &'static str, id: u64, commit: bool) -> Option<bool> {
        let response = self.call(self.leader_of(topic)?, async move |core| {
            let partition = core.route(topic)?.partitions[0].here.clone()?;
            let marker = Marker { commit, number: 1 };
            let view = partition.producer(FIRST_PRODUCER + id).ok()?;
            let is_certain =
                view.is_some_and(|it| it.open.is_some()) || !partition.regional.has_gaps();
            partition.end_transaction(FIRST_PRODUCER + id, 0, marker, 0).await.ok()?;
            Some(is_certain)
        });
        response.await.flatten()
    }
}
