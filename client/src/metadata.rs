//! Cache of topic metadata and partition owners.

use millpond_wire::messages::{Code, Failure, MetadataReply, Setting};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

/// Cached metadata of a topic.
#[derive(Clone, Debug)]
pub(crate) struct TopicMeta {
    pub(crate) name: Arc<str>,
    pub(crate) topic_id: u64,
    /// The endpoint of each partition's owner.
    pub(crate) owners: Vec<Arc<str>>,
    /// For each partition, the endpoint of a replica in the client's rack, if the owner is in
    /// another rack.
    pub(crate) rack_replicas: Vec<Option<Arc<str>>>,
    /// The topic's maximum batch size, in bytes.
    pub(crate) batch_bytes_max: usize,
    fetched_at: Instant,
}

/// Maximum batch size in bytes if the topic's settings do not specify one.
const BATCH_BYTES_MAX: usize = 1024 * 1024 + 12;

#[derive(Default)]
struct CacheState {
    topics: HashMap<Arc<str>, Arc<TopicMeta>>,
    endpoints: Arc<Vec<Arc<str>>>,
}

/// The metadata cache. Holds every topic that was fetched; topics are few enough to need no
/// eviction.
pub(crate) struct Cache {
    age_max: Duration,
    state: Mutex<CacheState>,
}

impl Cache {
    pub(crate) fn new(age_max: Duration) -> Self {
        Self { age_max, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    /// Updates the cache from a metadata response. Topics reported as missing are removed.
    pub(crate) fn update(&self, reply: &MetadataReply) {
        let endpoints: Vec<Arc<str>> =
            reply.endpoints.iter().map(|e| endpoint_name(&e.host, e.port)).collect();
        let mut known = self.lock();
        for topic in &reply.topics {
            if topic.failure.is_some() {
                known.topics.remove(topic.name.as_str());
                continue;
            }
            let mut partitions: Vec<(u32, u32, Option<u32>)> = topic
                .partitions
                .iter()
                .map(|p| (p.partition, p.endpoint, p.rack_replica))
                .collect();
            partitions.sort_unstable();
            let owners: Option<Vec<Arc<str>>> =
                partitions.iter().map(|(_, at, _)| endpoints.get(*at as usize).cloned()).collect();
            let in_rack = partitions
                .iter()
                .map(|(_, _, in_rack)| endpoints.get((*in_rack)? as usize).cloned())
                .collect();
            let dense =
                partitions.iter().enumerate().all(|(n, (partition, ..))| *partition == n as u32);
            let Some(owners) = owners.filter(|_| dense) else {
                tracing::warn!(
                    topic = topic.name,
                    "ignoring invalid topic metadata from the server"
                );
                continue;
            };
            let name: Arc<str> = topic.name.as_str().into();
            if known.topics.get(&name).is_some_and(|known| known.topic_id > topic.topic_id) {
                // Topic ids only increase, so this server has not yet seen that the topic was
                // recreated.
                continue;
            }
            let batch_bytes_max = batch_bytes_max(&topic.settings);
            let meta = TopicMeta {
                name: Arc::clone(&name),
                topic_id: topic.topic_id,
                owners,
                rack_replicas: in_rack,
                batch_bytes_max,
                fetched_at: Instant::now(),
            };
            known.topics.insert(name, Arc::new(meta));
        }
        if !endpoints.is_empty() {
            known.endpoints = Arc::new(endpoints);
        }
    }

    /// Returns a topic's metadata unless it has expired.
    pub(crate) fn topic(&self, name: &str) -> Option<Arc<TopicMeta>> {
        self.topic_of_any_age(name).filter(|t| t.fetched_at.elapsed() < self.age_max)
    }

    /// Returns a topic's metadata even if it has expired.
    pub(crate) fn topic_of_any_age(&self, name: &str) -> Option<Arc<TopicMeta>> {
        self.lock().topics.get(name).cloned()
    }

    /// Removes a topic from the cache.
    pub(crate) fn forget(&self, name: &str) {
        self.lock().topics.remove(name);
    }

    /// Returns the endpoints of all cores of all nodes.
    pub(crate) fn endpoints(&self) -> Arc<Vec<Arc<str>>> {
        Arc::clone(&self.lock().endpoints)
    }
}

/// Returns the owner's endpoint from a `NotOwner` error, if the error names one.
pub(crate) fn redirection(failure: &Failure) -> Option<Arc<str>> {
    (failure.code() == Code::NotOwner && failure.port != 0)
        .then(|| endpoint_name(&failure.host, failure.port))
}

pub(crate) fn endpoint_name(host: &str, port: u32) -> Arc<str> {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}").into()
    } else {
        format!("{host}:{port}").into()
    }
}

fn batch_bytes_max(settings: &[Setting]) -> usize {
    let setting = settings.iter().find(|s| s.name == "max.message.bytes");
    setting.and_then(|s| s.value.parse().ok()).unwrap_or(BATCH_BYTES_MAX)
}
