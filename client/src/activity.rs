//! The activity of a cluster: its key metrics over time, open transactions and slow commands.

use crate::{
    client::{Client, ConnKind, decode_response},
    error::{Effect, Error, Result},
    metadata::endpoint_name,
};
use bytes::Bytes;
use millpond_wire::messages::{
    Endpoint, GroupLag, Kind, NodeActivity, NodeActivityReply, Sample, TopicRate,
};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};
use tokio::task::JoinSet;

/// How long a node has to respond.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The responses of all nodes; see [`Client::activity`].
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// The nodes that have responded, by id.
    pub nodes: BTreeMap<u64, NodeActivityReply>,
    /// The other nodes, each with its error.
    pub missing: BTreeMap<u64, Error>,
}

/// The slow commands of one shape on one collection. The numbers are sums over them.
#[derive(Clone, Debug, Default)]
pub struct SlowQuery {
    /// The database and the collection.
    pub namespace: String,
    /// The query as BSON, with types in place of values.
    pub shape: Bytes,
    /// The plan of the latest command that had one.
    pub plan: String,
    /// The key pattern of an index that would help, as BSON; or empty.
    pub proposed_index: Bytes,
    /// Commands. Each `getMore` counts.
    pub count: u64,
    /// Their duration, in milliseconds.
    pub total_ms: u64,
    /// The duration of the longest, in milliseconds.
    pub longest_ms: u64,
    /// The end of the latest, in milliseconds since 1970.
    pub latest_time_ms: i64,
    /// Index entries read.
    pub keys_examined: u64,
    /// Documents read.
    pub documents_examined: u64,
    /// Documents returned, counted or matched.
    pub returned: u64,
}

impl Client {
    /// Requests the activity of all nodes at once. It needs the right `describe` on the cluster.
    ///
    /// # Errors
    /// If no node responds within two seconds.
    pub async fn activity(&self, request: NodeActivity) -> Result<Activity> {
        let mut requests = JoinSet::new();
        for node in self.nodes().await? {
            let (client, request) = (self.clone(), request.clone());
            requests
                .spawn(async move { (node.node_id, client.activity_of(&node, &request).await) });
        }
        let mut activity = Activity::default();
        for (node, outcome) in requests.join_all().await {
            match outcome {
                Ok(reply) => drop(activity.nodes.insert(node, reply)),
                Err(error) => drop(activity.missing.insert(node, error)),
            }
        }
        match activity.missing.values().min_by_key(|error| error.is_retryable()) {
            Some(error) if activity.nodes.is_empty() => Err(error.clone()),
            _ => Ok(activity),
        }
    }

    /// Returns the first endpoint of each node.
    async fn nodes(&self) -> Result<Vec<Endpoint>> {
        // An empty list would request all topics.
        let endpoints = self.metadata(&["__meta"]).await?.endpoints;
        Ok(endpoints.into_iter().filter(|endpoint| endpoint.core == 0).collect())
    }

    async fn activity_of(
        &self,
        node: &Endpoint,
        request: &NodeActivity,
    ) -> Result<NodeActivityReply> {
        let doing = format!("requesting the activity of node {}", node.node_id);
        let conn = self.conn(&endpoint_name(&node.host, node.port), ConnKind::Control);
        let call = conn.call(Kind::NodeActivity, request, &[], Duration::ZERO);
        match tokio::time::timeout(NODE_TIMEOUT, call).await {
            Ok(replied) => {
                decode_response(&doing, &replied.map_err(|broken| broken.error(&doing))?)
            }
            Err(_) => {
                Err(Error::Timeout { doing, after: NODE_TIMEOUT, last: None, effect: Effect::None })
            }
        }
    }
}

impl Activity {
    /// Returns the time between two samples, in milliseconds.
    #[must_use]
    pub fn interval_ms(&self) -> u32 {
        self.nodes.values().next().map_or(0, |node| node.interval_ms)
    }

    /// Returns the samples of the cluster, oldest first. Latencies and shares are those of the worst
    /// node, and the other metrics are sums.
    #[must_use]
    pub fn samples(&self) -> Vec<Sample> {
        let mut merged = BTreeMap::<i64, Sample>::new();
        for sample in self.nodes.values().flat_map(|node| &node.samples) {
            merged.entry(sample.time_ms).and_modify(|sum| add(sum, sample)).or_insert(*sample);
        }
        // The nodes take a sample up to a second apart, so the newest one may be incomplete.
        let is_complete = |time_ms| {
            self.nodes
                .values()
                .filter_map(|node| node.samples.last())
                .all(|it| it.time_ms == time_ms)
        };
        if merged.last_key_value().is_some_and(|(time_ms, _)| !is_complete(*time_ms)) {
            merged.pop_last();
        }
        merged.into_values().collect()
    }

    /// Returns the topics that receive records, the busiest first.
    #[must_use]
    pub fn topics(&self) -> Vec<TopicRate> {
        let mut sums = BTreeMap::<&String, f32>::new();
        for rate in self.nodes.values().flat_map(|node| &node.topics) {
            *sums.entry(&rate.topic).or_default() += rate.records_per_s;
        }
        let rate = |(topic, records_per_s): (&String, _)| TopicRate {
            topic: topic.clone(),
            records_per_s,
        };
        let mut topics = Vec::from_iter(sums.into_iter().map(rate));
        topics.sort_by(|a, b| b.records_per_s.total_cmp(&a.records_per_s));
        topics
    }

    /// Returns the consumer groups that lag, the largest lag first.
    #[must_use]
    pub fn lags(&self) -> Vec<GroupLag> {
        let mut lags = Vec::from_iter(self.nodes.values().flat_map(|node| node.lags.clone()));
        lags.sort_by_key(|lag| Reverse(lag.records));
        lags
    }

    /// Returns the slow commands that have a query by shape, those with the most time first.
    #[must_use]
    pub fn slow_queries(&self) -> Vec<SlowQuery> {
        let mut all =
            Vec::from_iter(self.nodes.values().flat_map(|it| it.slow_commands.iter().rev()));
        all.sort_by_key(|command| command.time_ms);
        let mut shapes = BTreeMap::new();
        for it in all.into_iter().filter(|it| !it.shape.is_empty()) {
            let query = shapes.entry((&it.namespace, &it.shape)).or_insert_with(|| SlowQuery {
                namespace: it.namespace.clone(),
                shape: it.shape.clone(),
                ..SlowQuery::default()
            });
            if !it.plan.is_empty() {
                query.plan.clone_from(&it.plan);
            }
            if !it.proposed_index.is_empty() {
                query.proposed_index.clone_from(&it.proposed_index);
            }
            query.count += 1;
            query.total_ms += it.duration_ms;
            query.longest_ms = query.longest_ms.max(it.duration_ms);
            query.latest_time_ms = it.time_ms;
            query.keys_examined += it.keys_examined;
            query.documents_examined += it.documents_examined;
            query.returned += it.returned;
        }
        let mut queries = Vec::from_iter(shapes.into_values());
        queries.sort_by_key(|query| Reverse(query.total_ms));
        queries
    }
}

fn add(sum: &mut Sample, other: &Sample) {
    let worse = |a: Option<f32>, b: Option<f32>| a.into_iter().chain(b).reduce(f32::max);
    *sum = Sample {
        time_ms: sum.time_ms,
        bytes_in: sum.bytes_in + other.bytes_in,
        bytes_out: sum.bytes_out + other.bytes_out,
        records_in: sum.records_in + other.records_in,
        records_out: sum.records_out + other.records_out,
        document_writes: sum.document_writes + other.document_writes,
        document_reads: sum.document_reads + other.document_reads,
        write_p99_ms: worse(sum.write_p99_ms, other.write_p99_ms),
        query_p99_ms: worse(sum.query_p99_ms, other.query_p99_ms),
        cpu: sum.cpu.max(other.cpu),
        disk: sum.disk.max(other.disk),
        memory_bytes: sum.memory_bytes.saturating_add(other.memory_bytes),
        connections: sum.connections.saturating_add(other.connections),
        lag: sum.lag.saturating_add(other.lag),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_added_up_until_the_newest_complete_one() {
        let node = |times: &[i64], cpu| {
            let sample =
                |time_ms: &i64| Sample { time_ms: *time_ms, lag: 2, cpu, ..<_>::default() };
            NodeActivityReply { samples: times.iter().map(sample).collect(), ..<_>::default() }
        };
        let nodes =
            [(1, node(&[5, 10, 15], 0.25)), (2, node(&[10], 0.5)), (3, node(&[], 1.0))].into();
        let samples = Activity { nodes, ..Activity::default() }.samples();
        let described = samples.iter().map(|sample| (sample.time_ms, sample.lag, sample.cpu));
        assert_eq!(Vec::from_iter(described), [(5, 2, 0.25), (10, 4, 0.5)]);
    }
}
