//! The commands of operators. Each checks what the region map cannot know, and then proposes edits.

use crate::{
    Regions,
    messages::{Call, Progress, Result, caller, refused, unavailable},
};
use millpond_bson::Document;
use millpond_metadata::catalog::{
    CONFLICTS, DROPPED, Namespace, STAGING, Topic,
    regions::{Edit, Mode, Region, RegionId, RegionMap, Stream},
};
use millpond_query::index::Index;
use millpond_router::options_of;
use millpond_runtime::Rt;
use millpond_shard::version::Policy;
use std::{net::SocketAddr, time::Duration};

/// How long a switchover waits for the new home, and how often it looks.
const MOVE_WITHIN: Duration = Duration::from_secs(25);
const MOVE_POLL: Duration = Duration::from_millis(20);
const SPLIT: &str = "its shards were split, merged or moved to another core; copy it with $out";

/// A change of the regions. Each can be repeated after a failure.
#[derive(Clone, Debug)]
pub enum RegionCommand {
    /// Makes a cluster a region, or changes the addresses of one. The first must be this cluster.
    Add {
        /// The name of the region.
        name: String,
        /// Where the other regions reach its nodes.
        addresses: Vec<SocketAddr>,
    },
    /// Removes a region. It keeps its copies, as local topics.
    Remove {
        /// The name of the region, or of several with commas between them.
        name: String,
        /// Whether it is gone for good: its vote is not needed, and its homes move without it.
        force: bool,
    },
    /// Gives all regions a topic or a collection that only this one has.
    Replicate {
        /// The name of the topic, or `database.collection`.
        topic: String,
        /// Who writes.
        mode: Mode,
        /// For an active collection: see [`Policy::parse`].
        policy: Document,
    },
    /// Makes a topic local in every region.
    Unreplicate {
        /// The name of the topic, or `database.collection`.
        topic: String,
    },
    /// Moves homes without losing a write, and waits until the new home accepts writes.
    Switchover {
        /// The topic; `None` for all.
        topic: Option<String>,
        /// The name of the new home.
        to: String,
    },
}

impl Regions {
    /// Executes a command on any core of any region.
    pub async fn change(&self, command: RegionCommand) -> Result<()> {
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        match command {
            RegionCommand::Add { name, addresses } => {
                Box::pin(self.add_region(name, addresses)).await
            }
            RegionCommand::Remove { name, force } => self.remove_regions(&name, force).await,
            RegionCommand::Replicate { topic, mode, policy } => {
                Box::pin(self.replicate(&self.topic_name(&topic), mode, policy)).await
            }
            RegionCommand::Unreplicate { topic } if topic == CONFLICTS => {
                Err(refused(format_args!("{CONFLICTS} is always replicated")))
            }
            RegionCommand::Unreplicate { topic } => {
                let (map, name) = (self.region_map()?, self.topic_name(&topic));
                let Some(stream) = map.streams.get(&name) else {
                    return self.existing_topic(&name).map(drop);
                };
                for region in map.regions.keys() {
                    check_gaps_passed(self, &map, *region, &name).await?;
                }
                self.agree(&[Edit::Unreplicate(stream.id)], &[]).await
            }
            RegionCommand::Switchover { topic, to } => self.switch_over(topic, &to).await,
        }
    }

    fn region_map(&self) -> Result<RegionMap> {
        let advice = "this cluster is not a region: name it first with `millpond region add`";
        self.core.this_region().ok_or_else(|| refused(advice))?;
        Ok(self.core.catalog.borrow().regions().map.clone())
    }

    /// Returns the name of the topic that a user means: a collection's has some bytes escaped.
    fn topic_name(&self, given: &str) -> String {
        let catalog = self.core.catalog.borrow();
        let collection = Namespace::parse(given).ok().and_then(|name| catalog.collection(&name));
        collection.map_or(given, |topic| &topic.name).to_owned()
    }

    fn existing_topic(&self, name: &str) -> Result<Topic> {
        let found = self.core.catalog.borrow().topic(name).cloned();
        found.ok_or_else(|| {
            refused(format_args!("this region has no topic or collection {name:.300}"))
        })
    }

    async fn add_region(&self, name: String, addresses: Vec<SocketAddr>) -> Result<()> {
        let mut region = Region { name, cluster: 0, addresses, is_lost: false };
        region.check().map_err(refused)?;
        let member_of;
        (region.cluster, member_of) = self.identify(&region.addresses).await?;
        if self.core.this_region().is_none() && region.cluster == self.core.identity.cluster_id {
            self.learn(RegionMap::founded(self.core.rt.rand().max(1), region.clone())).await?;
        }
        let map = self.region_map()?;
        if member_of.is_some_and(|id| id != map.id) {
            return Err(refused("that cluster belongs to another set of regions"));
        }
        if !map.streams.contains_key(CONFLICTS) {
            let (caller, namespace) = (caller(), Namespace::parse(CONFLICTS).map_err(refused)?);
            self.core
                .documents(&caller)
                .namespaces()
                .create(&namespace, &Document::new())
                .await
                .map_err(unavailable)?;
            self.replicate(CONFLICTS, Mode::Active, Document::new()).await?;
        }
        self.agree(&[Edit::Add(region)], &[]).await
    }

    /// Returns the id of the one cluster at these addresses, and that of its region map.
    async fn identify(&self, addresses: &[SocketAddr]) -> Result<(u64, Option<u64>)> {
        let mut found = Err(refused("a region needs an address"));
        for address in addresses {
            let identity =
                self.call_address(*address, Call::Identify).await.and_then(|it| it.decode());
            match (&found, identity) {
                (Ok((first, _)), Ok((cluster, _))) if *first != cluster => {
                    return Err(refused("the addresses belong to different clusters"));
                }
                (Ok(_), _) => {}
                (Err(_), identity) => found = identity,
            }
        }
        found
    }

    async fn remove_regions(&self, names: &str, force: bool) -> Result<()> {
        let map = self.region_map()?;
        let removable = |name| self.check_removable(&map, name, force);
        let ids = names.split(',').map(removable).collect::<Result<Vec<_>>>()?;
        for region in ids.iter().filter(|_| !force) {
            for name in map.streams.keys() {
                check_gaps_passed(self, &map, *region, name).await?;
            }
        }
        let edits = Vec::from_iter(ids.iter().copied().map(Edit::Remove));
        self.agree(&edits, if force { &ids } else { &[] }).await
    }

    /// Returns the id of a region that may be removed.
    fn check_removable(&self, map: &RegionMap, name: &str, force: bool) -> Result<RegionId> {
        let id = find_region(map, name)?;
        let is_running = self.core.this_region() == Some(id)
            || self.contacts.get(id).is_reachable(self.core.rt.mono());
        let is_writer = |it: &Stream| {
            it.mode != Mode::Active && [Some(it.home), it.moving_from].contains(&Some(id))
        };
        match map.streams.iter().find(|(_, stream)| is_writer(stream)) {
            _ if force && is_running => {
                Err(refused(format_args!("{name} is running: remove it without force")))
            }
            Some((topic, _)) if !force && map.regions.len() > 1 => {
                Err(refused(format_args!("{name} is the home of {topic}: switch over first")))
            }
            _ => Ok(id),
        }
    }

    async fn replicate(&self, name: &str, mode: Mode, policy: Document) -> Result<()> {
        let (map, topic) = (self.region_map()?, self.existing_topic(name)?);
        Policy::parse(&policy).map_err(refused)?;
        if !policy.is_empty() && (mode != Mode::Active || topic.collection.is_none()) {
            return Err(refused("only a collection in active mode has a policy for conflicts"));
        }
        let policy = if policy.is_empty() { Vec::new() } else { policy.as_bytes().to_vec() };
        match map.streams.get(name) {
            Some(known) if known.mode == mode && known.policy == policy => return Ok(()),
            Some(known) => {
                let mode = known.mode;
                return Err(refused(format_args!(
                    "{name} is already replicated in {mode} mode; its mode and policy cannot change"
                )));
            }
            None => self.check_replicable(&topic, mode).await?,
        }
        for region in self.other_regions().into_iter().filter(|id| map.is_live(*id)) {
            if self.call_region(region, Call::HasTopic(name.to_owned())).await?.decode()? {
                let region = map.name_of(region);
                return Err(refused(format_args!(
                    "{region} has its own {name}: delete that first"
                )));
            }
        }
        let me = self.core.this_region().ok_or_else(|| unavailable("this region was removed"))?;
        let gaps = self.core.catalog.borrow().all_gaps_of(&topic).cloned().unwrap_or_default();
        let stream = Stream { gaps, ..Stream::new(self.core.rt.rand(), me, &topic, mode, policy) };
        self.agree(&[Edit::Replicate(name.to_owned(), Box::new(stream))], &[]).await?;
        // From now on the catalog refuses handovers. The agent ends the replication if one came first.
        match self.was_split(name) {
            true => Err(refused(format_args!("{name} cannot be replicated: {SPLIT}"))),
            false => Ok(()),
        }
    }

    async fn check_replicable(&self, topic: &Topic, mode: Mode) -> Result<()> {
        let fail =
            |why: &str| Err(refused(format_args!("{} cannot be replicated: {why}", topic.name)));
        let Some(collection) = &topic.collection else {
            if !mode.suits(topic) {
                return fail("a compacted topic needs the mode active; or use a collection");
            } else if topic.provisional {
                Box::pin(self.core.make_permanent(&topic.name)).await?;
            }
            return if topic.internal { fail("it is internal") } else { Ok(()) };
        };
        let (options, namespace) = (options_of(collection), &collection.namespace);
        let has = |name| options.get(name).is_some_and(|value| value.is_truthy());
        if ["config", "local", STAGING, DROPPED].contains(&namespace.database())
            && topic.name != CONFLICTS
        {
            return fail("it is internal");
        } else if has("viewOn") || has("capped") || has(millpond_router::PROJECTION_OPTION) {
            return fail("it is a view, a projection or a capped collection");
        } else if collection.shards.has_handovers() {
            return fail(SPLIT);
        }
        let specs = self
            .core
            .documents(&caller())
            .indexes()
            .index_specs(namespace)
            .await
            .map_err(unavailable)?;
        let is_unique = |spec| Index::parse(spec, None).is_ok_and(|it| it.refuses_duplicates());
        if mode == Mode::Active && specs.iter().any(is_unique) {
            return fail("it has a unique index, which needs the mode home or quorum");
        }
        Ok(())
    }

    async fn switch_over(&self, topic: Option<String>, to: &str) -> Result<()> {
        let map = self.region_map()?;
        let (home, topic) = (find_region(&map, to)?, topic.map(|it| self.topic_name(&it)));
        let chosen =
            map.streams.iter().filter(|(name, _)| topic.as_ref().is_none_or(|it| it == *name));
        let ids = Vec::from_iter(chosen.map(|(_, stream)| stream.id));
        if let Some(topic) = topic.filter(|_| ids.is_empty()) {
            return Err(refused(format_args!("{topic:.300} is not replicated")));
        }
        let began = self.core.rt.mono();
        let is_late = || Duration::from_nanos(self.core.rt.mono() - began) > MOVE_WITHIN;
        let is_settling = |map: RegionMap| {
            let mut moved = map.streams.values().filter(|stream| ids.contains(&stream.id));
            map.is_live(home) && moved.any(|stream| stream.unsettled.contains(&home))
        };
        while is_settling(self.region_map()?) && !is_late() {
            self.core.rt.sleep(MOVE_POLL).await;
        }
        self.agree(&Vec::from_iter(ids.iter().map(|id| Edit::Move(*id, home))), &[]).await?;
        loop {
            let map = self.region_map()?;
            let mut moved = map.streams.iter().filter(|(_, stream)| ids.contains(&stream.id));
            match moved.find(|(_, it)| it.home != home || it.moving_from.is_some()) {
                None => return Ok(()),
                Some((name, it)) if it.home != home => {
                    return Err(unavailable(format_args!(
                        "the home of {name} has moved elsewhere"
                    )));
                }
                Some((name, _)) if is_late() => {
                    return Err(unavailable(format_args!("{to} is still catching up on {name}")));
                }
                Some(_) => self.core.rt.sleep(MOVE_POLL).await,
            }
        }
    }
}

/// Fails unless a region's copy of a topic can go on as a local one: it must have turned its
/// records in the gaps into conflicts, and must not append there.
async fn check_gaps_passed(
    regions: &Regions,
    map: &RegionMap,
    region: RegionId,
    name: &str,
) -> Result<()> {
    let Some(stream) = map.streams.get(name).filter(|it| !it.gaps.is_empty()) else {
        return Ok(());
    };
    let all = regions.progress_in(region, name, stream).await;
    let is_done = |it: &Progress| it.revision == stream.revision() && it.has_passed_gaps;
    if all.is_ok_and(|all| all.iter().all(is_done)) {
        return Ok(());
    }
    Err(unavailable(format_args!(
        "{} has not caught up with the failover of {name}: wait for it, or remove it by force if \
         it is gone for good",
        map.name_of(region)
    )))
}

fn find_region(map: &RegionMap, name: &str) -> Result<RegionId> {
    map.find(name).ok_or_else(|| refused(format_args!("there is no region {name:.100}")))
}
