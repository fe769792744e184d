//! The commands of operators. Each checks what the region map cannot know, and then proposes edits.

use crate::{
    Regions,
    copies::{source_of, was_split},
    messages::{Call, Progress, Result, caller, refused, unavailable},
};
use millpond_bson::Document;
use millpond_metadata::catalog::{
    CONFLICTS, ClusterVersion, DROPPED, Namespace, STAGING, Topic,
    regions::{Edit, Mode, Region, RegionId, RegionMap, Rule, Stream, is_internal, matches},
};
use millpond_query::index::Index;
use millpond_router::options_of;
use millpond_runtime::Rt;
use millpond_shard::version::Policy;
use std::{net::SocketAddr, time::Duration};

/// How long a switchover waits for the new home, and how often it looks.
const MOVE_WITHIN: Duration = Duration::from_secs(25);
const MOVE_POLL: Duration = Duration::from_millis(20);
/// How long the lookup of a host name may take.
const RESOLVE_WITHIN: Duration = Duration::from_secs(6);
const SPLIT: &str = "its shards were split, merged or moved to another core; copy it with $out";

/// A change of the regions. Each can be repeated after a failure.
#[derive(Clone, Debug)]
pub enum RegionCommand {
    /// Makes a cluster a region, or changes the addresses of one. The first must be this cluster.
    Add {
        /// The name of the region.
        name: String,
        /// Where the other regions reach its nodes, each as `HOST:PORT`.
        addresses: Vec<String>,
    },
    /// Removes a region. It keeps its copies, as local topics.
    Remove {
        /// The name of the region, or of several with commas between them.
        name: String,
        /// Whether it is gone for good: its vote is not needed, and its homes move without it.
        force: bool,
    },
    /// Gives all regions a topic or a collection that only this one has, or all that match a
    /// pattern, now and later. For those that are replicated, it changes the mode or the policy.
    Replicate {
        /// The name of a topic, of a database, or `database.collection`; or a pattern with `*`.
        topic: String,
        /// Who writes.
        mode: Mode,
        /// For an active collection: see [`Policy::parse`].
        policy: Document,
    },
    /// Makes a topic local in every region.
    Unreplicate {
        /// As for [`RegionCommand::Replicate`].
        topic: String,
    },
    /// Moves homes without losing a write, and waits until the new home accepts writes.
    Switchover {
        /// A topic, a database or a pattern, which moves with all that share its home; `None` for
        /// all.
        topic: Option<String>,
        /// The name of the new home.
        to: String,
    },
}

impl Regions {
    /// Executes a command on any core of any region.
    pub async fn change(&self, command: RegionCommand) -> Result<()> {
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        if self.core.catalog.borrow().version() < ClusterVersion::REGION_JOURNALS {
            return Err(refused("finalize the upgrade of this cluster first"));
        }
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
                self.unreplicate(&self.topic_name(&topic)).await
            }
            RegionCommand::Switchover { topic, to } => self.switch_over(topic, &to).await,
        }
    }

    fn region_map(&self) -> Result<RegionMap> {
        let advice = "this cluster is not a region: name it first with `millpond region add`";
        self.core.this_region().ok_or_else(|| refused(advice))?;
        Ok(self.core.catalog.borrow().regions().map.clone())
    }

    /// Returns the name of the topic that a user means, or the pattern of a database. The name of a
    /// collection's topic has some bytes escaped.
    fn topic_name(&self, given: &str) -> String {
        let catalog = self.core.catalog.borrow();
        let collection = Namespace::parse(given).ok().and_then(|name| catalog.collection(&name));
        if let Some(topic) = collection.or(catalog.topic(given)) {
            return topic.name.clone();
        }
        let database = given.strip_suffix(".*").unwrap_or(given);
        let Ok(example) = Namespace::new(database, "c").map(|it| it.topic().into_owned()) else {
            return given.to_owned();
        };
        let pattern = format!("{}*", &example[..example.len() - 1]);
        let is_in_it = |it: &Topic| {
            it.collection.as_ref().is_some_and(|it| it.namespace.database() == database)
        };
        let exists =
            catalog.topics().any(is_in_it) || catalog.regions().map.rules.contains_key(&pattern);
        if exists { pattern } else { given.to_owned() }
    }

    async fn unreplicate(&self, name: &str) -> Result<()> {
        let map = self.region_map()?;
        match map.streams.get(name) {
            Some(Stream { follows: Some(key), .. }) => {
                return Err(refused(format_args!(
                    "{name} is replicated as a part of {key}: unreplicate that"
                )));
            }
            None if !name.contains('*') => self.existing_topic(name).map(drop)?,
            _ => {}
        }
        let mut edits = vec![Edit::RemoveRule(name.to_owned())];
        for (name, stream) in map.group(name) {
            for region in map.regions.keys() {
                check_gaps_passed(self, &map, *region, name).await?;
            }
            edits.push(Edit::Unreplicate(stream.id));
        }
        self.agree(&edits, &[]).await
    }

    fn existing_topic(&self, name: &str) -> Result<Topic> {
        let found = self.core.catalog.borrow().topic(name).cloned();
        found.ok_or_else(|| {
            refused(format_args!("this region has no topic, collection or database {name:.300}"))
        })
    }

    async fn add_region(&self, name: String, addresses: Vec<String>) -> Result<()> {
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
    async fn identify(&self, names: &[String]) -> Result<(u64, Option<u64>)> {
        let mut found = Err(refused("a region needs an address"));
        for address in &self.resolve(names).await? {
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

    /// Waits until each `HOST:PORT` has an address, and returns all.
    async fn resolve(&self, names: &[String]) -> Result<Vec<SocketAddr>> {
        let (hosts, began) = (&self.core.shared.region_hosts, self.core.rt.mono());
        while let Some(name) = names.iter().filter(|it| hosts.find(it).is_empty()).min() {
            if Duration::from_nanos(self.core.rt.mono() - began) > RESOLVE_WITHIN {
                return Err(refused(format_args!("this region cannot resolve {name}")));
            }
            self.core.rt.sleep(MOVE_POLL).await;
        }
        Ok(names.iter().flat_map(|it| hosts.find(it)).collect())
    }

    async fn remove_regions(&self, names: &str, force: bool) -> Result<()> {
        let map = self.region_map()?;
        let removable = |name| self.check_removable(&map, name, force);
        let ids = names.split(',').map(removable).collect::<Result<Vec<_>>>()?;
        for region in ids.iter().filter(|_| !force) {
            for (name, _) in map.topics() {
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
        match map.topics().find(|(_, stream)| is_writer(stream)) {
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
        let (map, is_pattern) = (self.region_map()?, name.contains('*'));
        let me = self.core.this_region().ok_or_else(|| unavailable("this region was removed"))?;
        let topic = if is_pattern { None } else { Some(self.existing_topic(name)?) };
        Policy::parse(&policy).map_err(refused)?;
        if !policy.is_empty()
            && (mode != Mode::Active || topic.as_ref().is_some_and(|it| it.collection.is_none()))
        {
            return Err(refused("only a collection in active mode has a policy for conflicts"));
        }
        let policy = if policy.is_empty() { Vec::new() } else { policy.as_bytes().to_vec() };
        if let Some(known @ Stream { follows: Some(group), .. }) = map.streams.get(name) {
            let why =
                || refused(format_args!("{name} is replicated as a part of {group}: change that"));
            return (known.mode == mode && known.policy == policy).then_some(()).ok_or_else(why);
        } else if map.streams.contains_key(name) {
            return self.change_modes(name, mode, &policy).await;
        }
        for topic in topic.clone().map_or_else(|| self.local_topics(name), |it| vec![it]) {
            self.check_replicable(&topic, mode).await?;
        }
        for region in self.live_regions() {
            let found: Option<String> =
                self.call_region(region, Call::FindTopic(name.to_owned())).await?.decode()?;
            if let Some(found) = found.filter(|_| !map.rules.contains_key(name)) {
                let region = map.name_of(region);
                return Err(refused(format_args!(
                    "{region} has its own {found}: delete that first"
                )));
            }
        }
        self.change_modes(name, mode, &policy).await?;
        let edit = match &topic {
            Some(topic) => {
                let gaps =
                    self.core.catalog.borrow().recent_gaps_of(topic).cloned().unwrap_or_default();
                let stream =
                    Stream { gaps, ..Stream::new(self.core.rt.rand(), me, topic, mode, policy) };
                Edit::Replicate(name.to_owned(), Box::new(stream))
            }
            None => Edit::AddRule(name.to_owned(), Rule { mode, policy, home: me }),
        };
        let members = self
            .local_topics(name)
            .into_iter()
            .filter(|it| is_pattern && !map.streams.contains_key(&it.name))
            .zip(u64::MAX / 2..);
        let members = members.map(|(it, id)| {
            Edit::Replicate(it.name.clone(), Box::new(Stream::new(id, me, &it, mode, Vec::new())))
        });
        // A pattern whose topics do not all fit would cover only some.
        map.edited(&Vec::from_iter(members)).map_err(refused)?;
        self.agree(&[edit], &[]).await?;
        // From now on the catalog refuses handovers. The agent ends the replication if one came first.
        if self.core.catalog.borrow().topic(name).is_some_and(was_split) {
            return Err(refused(format_args!("{name} cannot be replicated: {SPLIT}")));
        }
        self.await_adoptions().await
    }

    /// Gives the replicated topics that a name or a pattern covers a mode and a policy.
    async fn change_modes(&self, key: &str, mode: Mode, policy: &[u8]) -> Result<()> {
        if key == CONFLICTS && (mode != Mode::Active || !policy.is_empty()) {
            return Err(refused(format_args!("the mode of {CONFLICTS} is fixed")));
        }
        let map = self.region_map()?;
        let is_covered = |(name, it): &(&String, &Stream)| {
            let leader = it.group(name);
            leader == key || !leader.contains('*') && !is_internal(leader) && matches(key, leader)
        };
        let (covered, mut edits) = (Vec::from_iter(map.topics().filter(is_covered)), Vec::new());
        for (name, stream) in &covered {
            if stream.author().is_none() != (mode == Mode::Active) {
                self.check_convertible(name, mode).await?;
            }
            let policy = if stream.definition.collection.is_some() { policy } else { &[] };
            edits.push(Edit::SetMode(stream.id, mode, policy.to_vec()));
        }
        self.agree(&edits, &[]).await?;
        let began = self.core.rt.mono();
        for (name, _) in covered {
            while let Some(stream) =
                self.region_map()?.streams.get(name).filter(|it| it.mode != mode)
            {
                if stream.next_mode.is_none() {
                    return Err(refused(format_args!(
                        "a failure has cancelled the change of {name}"
                    )));
                } else if Duration::from_nanos(self.core.rt.mono() - began) > MOVE_WITHIN {
                    return Err(unavailable(format_args!(
                        "a region is still catching up on {name}"
                    )));
                }
                self.core.rt.sleep(MOVE_POLL).await;
            }
        }
        Ok(())
    }

    /// Fails unless a topic can change to or from active mode.
    async fn check_convertible(&self, name: &str, mode: Mode) -> Result<()> {
        for region in self.live_regions().into_iter().chain(self.core.this_region()) {
            let reply = self.call_region(region, Call::FindProjection(name.to_owned())).await?;
            if let Some(projection) = reply.decode::<Option<String>>()? {
                return Err(refused(format_args!(
                    "{name} cannot change to or from active mode: drop {projection} first"
                )));
            }
        }
        self.check_replicable(&self.existing_topic(name)?, mode).await
    }

    /// Waits until the agent has added the topics that a pattern or a source calls for.
    async fn await_adoptions(&self) -> Result<()> {
        while let Some(Edit::Replicate(name, _)) = self.adoptions().first() {
            self.await_published(&self.existing_topic(name)?, false).await?;
        }
        Ok(())
    }

    async fn check_replicable(&self, topic: &Topic, mode: Mode) -> Result<()> {
        let fail =
            |why: &str| Err(refused(format_args!("{} cannot be replicated: {why}", topic.name)));
        if source_of(&self.core.catalog.borrow(), topic).is_some() {
            return fail(
                "it belongs to a projection, which is replicated with a source that has a home",
            );
        }
        let Some(collection) = &topic.collection else {
            if topic.provisional {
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
        } else if has("capped") || has(millpond_router::PROJECTION_OPTION) {
            return fail("it is a capped collection, or a projection without a source");
        } else if has("viewOn") {
            return Ok(());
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
        let all = map.topics().map(|(name, it)| (name, it.group(name)));
        let all = all.chain(map.rules.keys().map(|pattern| (pattern, pattern.as_str())));
        let chosen = all.filter(|(name, _)| topic.as_ref().is_none_or(|it| it == *name));
        let groups = std::collections::BTreeSet::from_iter(chosen.map(|(_, group)| group));
        if let Some(topic) = topic.as_ref().filter(|_| groups.is_empty()) {
            return Err(refused(format_args!("{topic:.300} is not replicated")));
        }
        let ids = Vec::from_iter(groups.iter().flat_map(|key| map.group(key)).map(|(_, it)| it.id));
        let edits = Vec::from_iter(groups.iter().map(|key| Edit::Move((*key).to_owned(), home)));
        let began = self.core.rt.mono();
        let is_late = || Duration::from_nanos(self.core.rt.mono() - began) > MOVE_WITHIN;
        // A region that is running will catch up, and a failover will end.
        while Some(self.region_map()?)
            .is_some_and(|it| it.is_live(home) && it.edited(&edits).is_err())
            && !is_late()
        {
            self.core.rt.sleep(MOVE_POLL).await;
        }
        self.agree(&edits, &[]).await?;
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
                    return Err(unavailable(format_args!(
                        "{to} is still catching up on {name}, or a producer's transaction is open there"
                    )));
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
    let Some(stream) =
        map.streams.get(name).filter(|it| !it.gaps.is_empty() || map.is_voided(region, it))
    else {
        return Ok(());
    };
    let all = regions.progress_in(region, name, stream).await;
    let is_done = |it: &Progress| it.revision == stream.revision() && it.has_passed_gaps;
    if all.is_ok_and(|all| all.iter().all(is_done)) && !map.is_voided(region, stream) {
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
