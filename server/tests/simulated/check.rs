//! Invariants checked at the end of a run.

use crate::{
    clients::Client,
    history::{GROUPS, TOPIC},
    nodes::{CLIENTS, Nodes, PORT, RECOVERY_TIMEOUT, is_healthy},
    wait::Wait,
};
use millpond_runtime::{Rt, sim::FaultPlan};
use millpond_wire::messages::{Kind, Metadata, MetadataReply};
use std::{collections::BTreeMap, net::SocketAddr, rc::Rc, time::Duration};

impl Nodes {
    /// Removes all faults, also those that are still to come.
    pub(crate) fn stop_faults(&self) {
        self.sim.set_faults(FaultPlan::none());
        self.clear_faults();
        for node in &self.schedule.nodes {
            self.sim.crash_at_poll(*node, u64::MAX);
            self.sim.kill_at_poll(*node, u64::MAX);
        }
    }

    /// Removes all faults, waits until every client makes new progress, and drains in-flight
    /// operations.
    pub(crate) fn heal(&self) {
        self.stop_faults();
        let progress = || {
            let ends = self.history.ends.borrow().clone();
            let registers = self
                .history
                .registers
                .borrow()
                .iter()
                .map(|register| register.acked)
                .collect::<Vec<_>>();
            let shared = self
                .history
                .shared
                .borrow()
                .iter()
                .map(|register| register.acked)
                .collect::<Vec<_>>();
            (ends, registers, shared, self.history.created.borrow().len())
        };
        let before = progress();
        let has_progressed = || {
            let now = progress();
            now.0.iter().zip(&before.0).all(|(now, before)| *now > before + 5)
                && now.1.iter().zip(&before.1).all(|(now, before)| *now > before + 2)
                && now.2.iter().zip(&before.2).all(|(now, before)| *now > before + 2)
                && now.3 > before.3
        };
        self.until("all clients make progress", has_progressed);
        self.history.stopping.set(true);
        self.until("no operations are in flight", || self.history.busy.get() == 0);
        self.until("the cluster is healthy", || self.health(is_healthy));
    }

    pub(crate) fn check(&self) {
        for (node, core) in self.cores.all() {
            let is_intact = core.log_dirs.logs().all(|log| log.stats().damage_found == 0);
            assert!(is_intact, "node {node} reports damage on an intact disk");
        }
        for partition in 0..self.schedule.partitions {
            let copies: Vec<Vec<(u64, u64)>> = self
                .replicas(partition)
                .into_iter()
                .map(|at| self.read_replica(at, partition))
                .collect();
            assert_eq!(copies.len(), 3, "replicas of partition {partition}");
            let copy = &copies[0];
            assert!(
                copies.iter().all(|other| other == copy),
                "replicas of partition {partition} differ"
            );
            let by_offset: BTreeMap<u64, u64> = copy.iter().copied().collect();
            let by_value: BTreeMap<u64, u64> =
                copy.iter().map(|(offset, value)| (*value, *offset)).collect();
            assert_eq!(by_value.len(), copy.len(), "duplicate record in partition {partition}");
            for (_, offset, value) in
                self.history.acked.borrow().iter().filter(|(of, ..)| *of == partition)
            {
                assert_eq!(
                    by_value.get(value),
                    Some(offset),
                    "value {value} was acknowledged at offset {offset} of partition {partition}"
                );
            }
            for (_, value) in self.history.implied.borrow().iter().filter(|it| it.0 == partition) {
                assert!(by_value.contains_key(value), "a later record acknowledged value {value}");
            }
            for ((_, offset), value) in
                self.history.seen.borrow().range((partition, 0)..(partition + 1, 0))
            {
                assert_eq!(
                    by_offset.get(offset),
                    Some(value),
                    "what was read at offset {offset} of partition {partition}"
                );
            }
            for value in self.history.refused.borrow().iter() {
                assert!(
                    !by_value.contains_key(value),
                    "value {value} is in partition {partition} though it was refused"
                );
            }
        }
        self.check_committed_offsets();
        for at in &self.history.servers {
            self.check_topics(*at);
        }
    }

    /// Returns the addresses of a partition's replicas.
    fn replicas(&self, partition: u32) -> Vec<SocketAddr> {
        let reply = self.metadata(self.history.servers[0], |reply| {
            reply.topics.iter().any(|topic| topic.name == TOPIC)
        });
        let topic = reply.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
        let replicas =
            &topic.partitions.iter().find(|info| info.partition == partition).unwrap().replicas;
        // Node IDs are assigned in join order.
        let at = |node: u64| {
            reply
                .endpoints
                .iter()
                .find(|endpoint| endpoint.node_id == node)
                .unwrap()
                .host
                .parse()
                .unwrap()
        };
        replicas.iter().map(|replica| SocketAddr::new(at(replica.node_id), PORT)).collect()
    }

    /// Reads a whole partition from one replica, waiting until it has all acknowledged records.
    pub(crate) fn read_replica(&self, at: SocketAddr, partition: u32) -> Vec<(u64, u64)> {
        let (history, least) =
            (Rc::clone(&self.history), self.history.ends.borrow()[partition as usize]);
        let read = self.sim.block_on(CLIENTS, move |rt| async move {
            let until = rt.mono() + RECOVERY_TIMEOUT.as_nanos() as u64;
            let (mut all, mut next, mut end, mut why) = (Vec::new(), 0, None::<u64>, None);
            while end.is_none_or(|end| next < end.max(least)) {
                assert!(
                    rt.mono() < until,
                    "timed out reading partition {partition} from {at}: offset {next} of \
                     {end:?}, expected at least {least}, {why:?}"
                );
                // Use a new client each time, so that redirects are not followed.
                match Client::of(&rt, &history, at).fetch(partition, next, None).await {
                    Ok((some, known)) => {
                        let some = some
                            .into_iter()
                            .filter(|(offset, ..)| *offset >= next)
                            .map(|(offset, _, value)| (offset, value));
                        let some: Vec<(u64, u64)> = some.collect();
                        next = some.last().map_or(next, |(offset, _)| offset + 1);
                        all.extend(some);
                        end = Some(known);
                    }
                    Err(error) => {
                        why = Some(error);
                        rt.sleep(Duration::from_millis(100)).await;
                    }
                }
            }
            all
        });
        read.unwrap()
    }

    /// Checks that reads return the last acknowledged offset commit.
    fn check_committed_offsets(&self) {
        for group in 0..GROUPS {
            self.retry_request(
                &format!("the committed offset of group {group}"),
                async move |client: &Client| client.check_offset(group).await,
            );
            let register = self.history.registers.borrow()[group];
            assert_eq!(
                (register.acked, register.read),
                (register.sent, register.sent),
                "the committed offset of group {group}"
            );
        }
        for partition in 0..self.schedule.partitions {
            let what = format!("the committed offset of the shared group in partition {partition}");
            self.retry_request(&what, async move |client: &Client| {
                client.shared_offset(partition).await.is_some()
            });
        }
    }

    /// Retries a request until it succeeds, up to 100 times.
    fn retry_request(&self, what: &str, attempt: impl AsyncFn(&Client) -> bool + 'static) {
        let (history, at) = (Rc::clone(&self.history), self.history.servers[0]);
        let succeeded = self.sim.block_on(CLIENTS, move |rt| async move {
            let client = Client::of(&rt, &history, at);
            for _ in 0..100 {
                if attempt(&client).await {
                    return true;
                }
            }
            false
        });
        assert!(succeeded.unwrap(), "cannot read {what}");
    }

    /// Checks that a node eventually lists exactly the topics that were created and not deleted,
    /// with their IDs.
    fn check_topics(&self, at: SocketAddr) {
        let mut wanted = self.history.created.borrow().clone();
        wanted.retain(|name, _| !self.history.deleted.borrow().contains(name));
        self.metadata(at, move |reply| {
            let known = reply
                .topics
                .iter()
                .filter(|topic| topic.name != TOPIC)
                .map(|topic| (topic.name.clone(), topic.topic_id));
            known.collect::<BTreeMap<_, _>>() == wanted
        });
    }

    /// Polls a node's metadata until it satisfies `enough`.
    fn metadata(&self, at: SocketAddr, enough: impl Fn(&MetadataReply) -> bool) -> MetadataReply {
        self.until(&format!("{at} knows the topics"), || {
            match self.call(at, Kind::Metadata, Metadata::default()) {
                Ok(reply) if enough(&reply) => Ok(reply),
                other => Err(format!("{other:?}")),
            }
        })
    }
}
