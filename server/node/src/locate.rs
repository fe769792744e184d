//! Finds the cores that own partitions and runs calls on them.

use crate::core::Core;
use millpond_log::LogError;
use millpond_partition::{NodeError, Partition};
use millpond_runtime::{CoreId, GroupId, Rt};
use std::{collections::BTreeMap, rc::Rc};

impl Core {
    /// The owner of a partition, and its group.
    pub fn locate(&self, topic: &str, partition: u32) -> Result<(CoreId, GroupId), NodeError> {
        let route =
            self.route(topic).ok_or_else(|| NodeError::unknown_partition(topic, partition))?;
        let place = route
            .partitions
            .get(partition as usize)
            .ok_or_else(|| NodeError::unknown_partition(topic, partition))?;
        if !place.is_local {
            return Err(NodeError::not_leader(self.remote_leader(place.group)));
        }
        Ok((place.core, place.group))
    }

    /// Runs `call` for each group on its owning core, with one mesh call per core. Each result
    /// carries the index of its query.
    pub(crate) async fn at_owners<Q, T, F>(
        self: &Rc<Self>,
        requested: impl IntoIterator<Item = (usize, CoreId, GroupId, Q)>,
        call: impl Fn(Rc<Partition>, Q) -> F + Clone + Send + 'static,
    ) -> Vec<(usize, Result<T, NodeError>)>
    where
        Q: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, NodeError>> + 'static,
    {
        let mut by_core: BTreeMap<CoreId, Vec<(usize, GroupId, Q)>> = BTreeMap::new();
        for (number, core, group, query) in requested {
            by_core.entry(core).or_default().push((number, group, query));
        }
        let mut results = Vec::new();
        for (owner, queries) in by_core {
            let numbers: Vec<usize> = queries.iter().map(|q| q.0).collect();
            let call = call.clone();
            let response = self.at(owner, move |core| async move {
                let mut results = Vec::with_capacity(queries.len());
                for (number, group, query) in queries {
                    let outcome = match core.partition(group) {
                        Some(partition) => call(partition, query).await,
                        None => Err(NodeError::Log(LogError::UnknownGroup { group })),
                    };
                    results.push((number, outcome));
                    core.rt.yield_if_needed().await;
                }
                results
            });
            match response.await {
                Ok(some) => results.extend(some),
                Err(stopped) => {
                    results.extend(numbers.into_iter().map(|n| (n, Err(NodeError::from(stopped)))))
                }
            }
        }
        results
    }

    /// Runs `call` for each local partition on its owning core. Results are in query order.
    pub(crate) async fn at_partitions<'a, Q, T, F>(
        self: &Rc<Self>,
        queries: impl IntoIterator<Item = (&'a str, u32, Q)>,
        call: impl Fn(Rc<Partition>, Q) -> F + Clone + Send + 'static,
    ) -> Vec<Result<T, NodeError>>
    where
        Q: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, NodeError>> + 'static,
    {
        let (mut requested, mut results) = (Vec::new(), Vec::new());
        for (number, (topic, partition, query)) in queries.into_iter().enumerate() {
            match self.locate(topic, partition) {
                Ok((core, group)) => {
                    requested.push((number, core, group, query));
                    results.push(Err(NodeError::NoLeader));
                }
                Err(error) => results.push(Err(error)),
            }
        }
        for (number, outcome) in self.at_owners(requested, call).await {
            results[number] = outcome;
        }
        results
    }
}
