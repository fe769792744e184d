//! Producer and reader tasks, which run on every node until it stops.

use crate::cluster::history::{Current, History};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, Header, Producer};
use millpond_log::{Log, ReadLimits};
use millpond_raft::{Driver, OutcomeUnknown, ProposeError};
use millpond_runtime::{GroupId, Offset, Rt, Runtime, rt::timeout};
use std::{rc::Rc, time::Duration};

/// Number of non-retrying producers per node and group.
pub(crate) const PLAIN: u64 = 2;

fn batch(value: u64, fill: usize, producer: Option<Producer>) -> (BytesMut, Header) {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(
        1_700_000_000_000,
        Some(&value.to_le_bytes()),
        Some(&vec![value as u8; fill]),
        &headers,
    );
    let batch = builder.build(producer).unwrap();
    let header = Header::parse(&batch).unwrap();
    (batch, header)
}

/// Returns the test value in a batch.
pub(crate) fn value_of(batch: &Bytes) -> u64 {
    let records =
        millpond_batch::records(batch, millpond_batch::DecompressLimits::bytes(1 << 20)).unwrap();
    let record = records.into_iter().next().unwrap().unwrap();
    u64::from_le_bytes(record.key.as_deref().unwrap().try_into().unwrap())
}

/// Sleeps for a random time, longer while the clients are paused.
async fn pause(rt: &Runtime, history: &History, most_us: u64) {
    let us = rt.rand() % (most_us * history.settings.pause_factor);
    rt.sleep(Duration::from_micros(if history.clients_paused.get() { 100_000 + us } else { us }))
        .await;
}

/// Reads periodically and checks that all previously acknowledged writes are visible.
pub(crate) async fn read_on(
    rt: Runtime,
    (driver, history): (Driver, Rc<History>),
    log: Log,
    group: GroupId,
) {
    let (mut before, mut of) = (Offset(0), None);
    loop {
        pause(&rt, &history, 200_000).await;
        if history.clients_paused.get() {
            continue;
        }
        // A rebuilt replica starts empty.
        if std::mem::replace(&mut of, driver.stored_replica_id(group)) != of {
            before = Offset(0);
        }
        // A record read from any replica must never change.
        let end = log.state(group).map_or(Offset(0), |state| state.high_watermark);
        assert!(
            end >= before,
            "the high watermark of group {group} went back from {before} to {end}"
        );
        before = end;
        let limits = ReadLimits { bytes_max: 64 << 10, end };
        for batch in log
            .read(group, Offset(end.0.saturating_sub(5)), limits)
            .await
            .map_or(Vec::new(), |out| out.batches)
        {
            let (offset, value) =
                (Offset(Header::parse(&batch).unwrap().base_offset), value_of(&batch));
            let first = *history.seen.borrow_mut().entry((group, offset)).or_insert(value);
            assert_eq!(
                first, value,
                "two readers saw different records at offset {offset} of group {group}"
            );
        }
        let acked = history.acked_end.borrow().get(&group).copied();
        if driver.read_index(group).await.is_ok() {
            let end = log.state(group).map(|state| state.high_watermark);
            assert!(
                acked.is_none_or(|acked| Some(acked) < end),
                "offset {acked:?} of group {group} was acknowledged, a read sees {end:?}"
            );
            history.mark("linearizable reads");
        }
    }
}

/// Produces random batches while this replica is the leader.
pub(crate) async fn send(rt: Runtime, driver: Driver, group: GroupId, history: Rc<History>) {
    loop {
        pause(&rt, &history, 40_000).await;
        if history.clients_paused.get() || !driver.status(group).is_some_and(|status| status.leads)
        {
            continue;
        }
        let value = history.value();
        let (batch, header) = batch(value, rt.rand() as usize % 3_000, None);
        match driver.propose(group, batch, &header) {
            Ok(proposed) => {
                match timeout(&rt, Duration::from_secs(5), proposed.committed()).await {
                    Ok(Ok(offset)) => history.ack(group, offset, value),
                    Ok(Err(OutcomeUnknown)) => history.mark("writes with unknown outcome"),
                    Err(_) => history.mark("writes timed out"),
                }
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::Unknown(_)) => {
            }
            Err(ProposeError::Log(error)) if error.is_retryable() => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Resends the group's current batch until it is acknowledged.
pub(crate) async fn resend(rt: Runtime, driver: Driver, group: GroupId, history: Rc<History>) {
    loop {
        pause(&rt, &history, 40_000).await;
        if history.clients_paused.get() {
            continue;
        }
        let Current { sequence, value } = history.current(group);
        let (batch, header) =
            batch(value, 100, Some(Producer { id: 5, epoch: 0, base_sequence: sequence }));
        let Ok(proposed) = driver.propose(group, batch, &header) else { continue };
        if proposed.duplicate {
            history.mark("duplicate batches detected");
        }
        if let Ok(Ok(offset)) = timeout(&rt, Duration::from_millis(500), proposed.committed()).await
            && history.current(group).sequence == sequence
        {
            history.ack(group, offset, value);
            history.next(group, sequence + 1);
        }
    }
}
