//! Splits small shards at once, so that any test suite can run against splits.

use crate::{Elastic, Selector};
use millpond_metadata::catalog::Namespace;
use millpond_node::Core;
use millpond_router::Caller;
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use std::{collections::BTreeSet, rc::Rc, time::Duration};

const POLL: Duration = Duration::from_millis(5);
/// The shards at which a collection stays as it is, so that a large one fits into the memory.
const SHARDS_MAX: usize = 16;

/// Starts the task of a core, if the node has `--split-every`.
pub(crate) fn start(core: &Rc<Core>) {
    let Some(documents) = core.config.documents.split_every else { return };
    let (rt, weak) = (core.rt.clone(), Rc::downgrade(core));
    core.rt.spawn("force splits", SchedulingClass::Serve, async move {
        let (mut tried, caller) = (BTreeSet::new(), Caller::default());
        while let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) {
            let led = core.owned_partitions().into_iter().filter(|it| it.serves().is_ok());
            let mut untried = led.map(|it| it.group).filter(|it| !tried.contains(it));
            if let Some((group, namespace, number)) =
                untried.find_map(|it| due(&core, it, documents))
            {
                let elastic = Elastic { core: &core, caller: &caller, namespace: &namespace };
                let result = elastic.split(Selector::Number(number), None).await;
                tracing::info!(%namespace, ?result, "forced a split");
                tried.insert(group);
            }
            drop(core);
            rt.sleep(POLL).await;
        }
    });
}

/// Returns the collection and the number of a shard that is to be split.
fn due(core: &Core, group: GroupId, documents: u64) -> Option<(GroupId, Namespace, u32)> {
    let catalog = core.catalog.borrow();
    let (topic, shard) = catalog.shard_of(group).filter(|(_, shard)| shard.is_serving())?;
    let collection = topic.collection.as_ref().filter(|it| it.shards.handover().is_none())?;
    let is_due = core.shards.directory(group)?.totals(group).documents >= documents
        && collection.shards.serving().len() < SHARDS_MAX
        && catalog.check_handover(topic).is_ok();
    is_due.then(|| (group, collection.namespace.clone(), shard.number))
}
