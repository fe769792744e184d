//! A model of Kubernetes, of `start.sh` and of the server. It knows nothing of the plan.

use crate::{
    plan::Action,
    spec::Spec,
    state::{
        Claim, Cluster, Instruction, Member, MemberState, NodeId, Ordinal, Phase, Pod, State,
        StatefulSet,
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// An image whose container crashes at its start.
pub(super) const CRASHES: &str = "crashes";
/// An image whose container runs, and starts no node.
pub(super) const HANGS: &str = "hangs";

#[derive(Clone, Debug, Default)]
pub(super) struct World {
    pub(super) spec: Spec,
    pub(super) was_founded: bool,
    pub(super) set: Option<Set>,
    pub(super) pods: BTreeMap<Ordinal, ModelPod>,
    pub(super) volumes: BTreeMap<Ordinal, Volume>,
    /// The members of the cluster that has served.
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The nodes of each partition's replicas.
    pub(super) partitions: Vec<BTreeSet<NodeId>>,
    /// The ids of all clusters that have ever served.
    pub(super) served: BTreeSet<u64>,
    /// The source of ids.
    pub(super) counter: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Set {
    pub(super) replicas: u32,
    image: String,
    may_found: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelPod {
    uid: u64,
    pub(super) image: String,
    pub(super) phase: Phase,
    restarts: u32,
    instruction: Option<Instruction>,
    /// The node that its process runs.
    pub(super) node: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Volume {
    claim: Claim,
    /// The ids of the cluster and of the node.
    pub(super) identity: Option<(u64, NodeId)>,
    pub(super) may_serve: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) ordinal: Ordinal,
    pub(super) state: MemberState,
    /// Whether it has caught up since its start.
    pub(super) is_current: bool,
    /// Whether it has ever caught up, and so votes on the catalog.
    is_voter: bool,
    pub(super) leads: bool,
}

impl World {
    fn next_id(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.pods.values().any(|pod| pod.node == Some(node))
    }

    /// Returns the voters of the catalog, and those of each partition.
    pub(super) fn groups(&self) -> Vec<BTreeSet<NodeId>> {
        let voters = self.nodes.iter().filter(|(_, it)| it.is_voter).map(|(id, _)| *id).collect();
        [vec![voters], self.partitions.clone()].concat()
    }

    /// Whether a group of `node` lacks a majority of other nodes that are current and `count`.
    pub(super) fn is_needed(&self, node: NodeId, counts: impl Fn(NodeId) -> bool) -> bool {
        let remains = |id| id != node && self.is_up(id) && self.nodes[&id].is_current && counts(id);
        self.groups().iter().any(|group| group.contains(&node) && !has_majority(group, remains))
    }

    fn has_quorum(&self) -> bool {
        has_majority(&self.groups()[0], |id| self.is_up(id))
    }

    pub(super) fn replication_max(&self) -> usize {
        self.partitions.iter().map(BTreeSet::len).max().unwrap_or(1)
    }

    fn replicas_on(&self, node: NodeId) -> u64 {
        self.partitions.iter().filter(|it| it.contains(&node)).count() as u64
    }

    /// Runs the controllers of Kubernetes for one ordinal.
    pub(super) fn run_controllers(&mut self, at: Ordinal) {
        let (uid, set) = (self.next_id(), self.set.clone().filter(|set| at < set.replicas));
        match (self.pods.get_mut(&at), set) {
            (Some(pod), _) if pod.phase == Phase::Terminating => {
                self.crash(at);
                self.pods.remove(&at);
            }
            (Some(pod), None) => pod.phase = Phase::Terminating,
            (Some(_), Some(_)) => {}
            (None, _) if self.volumes.get(&at).is_some_and(|it| it.claim == Claim::Deleting) => {
                self.volumes.remove(&at);
            }
            (None, Some(Set { image, .. })) => {
                let empty = Volume { claim: Claim::InUse, identity: None, may_serve: false };
                self.volumes.entry(at).or_insert(empty);
                let phase = Phase::Stopped;
                let pod =
                    ModelPod { uid, image, phase, restarts: 0, instruction: None, node: None };
                self.pods.insert(at, pod);
            }
            (None, None) => {}
        }
    }

    /// Ends the container of a pod.
    pub(super) fn crash(&mut self, at: Ordinal) {
        let Some(pod) = self.pods.get_mut(&at) else { return };
        if let Some(node) = pod.node.take().and_then(|id| self.nodes.get_mut(&id)) {
            node.is_current = false;
        }
        if matches!(pod.phase, Phase::Starting | Phase::Ready) {
            (pod.phase, pod.restarts) = (Phase::Stopped, pod.restarts + 1);
        }
    }

    /// Lets the container of a pod take one step.
    pub(super) fn run_pod(&mut self, at: Ordinal) {
        let has_quorum = self.has_quorum();
        let Some(pod) = self.pods.get_mut(&at) else { return };
        match (pod.phase, pod.node) {
            (Phase::Stopped, _) => pod.phase = Phase::Starting,
            (Phase::Starting, None) if pod.image == CRASHES => self.crash(at),
            (Phase::Starting, None) if pod.image != HANGS => self.run_script(at),
            (Phase::Starting, Some(_)) if has_quorum => pod.phase = Phase::Ready,
            _ => {}
        }
    }

    fn run_script(&mut self, at: Ordinal) {
        let (id, volume) = (self.next_id(), self.volumes[&at].clone());
        let (identity, may_serve) = match (volume.identity, self.pods[&at].instruction) {
            (Some((cluster, node)), _) if volume.may_serve => return self.serve(at, cluster, node),
            (_, None) => return,
            (found, Some(Instruction::Found)) => (found.or(Some((id, NodeId(id)))), false),
            (None, Some(Instruction::Join)) => (self.join(at, None), true),
            (None, Some(Instruction::Replace(lost))) => (self.join(at, Some(lost)), true),
            (identity, Some(_)) => (identity, true),
        };
        self.volumes.insert(at, Volume { identity, may_serve, ..volume });
    }

    fn serve(&mut self, at: Ordinal, cluster: u64, id: NodeId) {
        if self.served.insert(cluster) {
            self.nodes.insert(id, Node { is_voter: true, ..Node::new(at) });
        }
        // A removed node is refused.
        let Some(node) = self.nodes.get_mut(&id) else { return self.crash(at) };
        if node.state == MemberState::Drained {
            node.state = MemberState::In;
        }
        self.pods.entry(at).and_modify(|pod| pod.node = Some(id));
    }

    /// Registers a new node, and returns its identity.
    pub(super) fn join(&mut self, at: Ordinal, lost: Option<NodeId>) -> Option<(u64, NodeId)> {
        if !self.has_quorum() || lost.is_some_and(|it| !self.nodes.contains_key(&it)) {
            return None;
        }
        let id = NodeId(self.next_id());
        self.nodes.insert(id, Node::new(at));
        if let Some(lost) = lost {
            self.nodes.entry(lost).and_modify(|it| it.state = MemberState::Leaving);
        }
        Some((*self.served.first()?, id))
    }

    /// Lets a node catch up, lead, and give a replica of a partition to another that lacks one.
    pub(super) fn run_node(&mut self, at: Ordinal, partition: usize, rebalances: bool) {
        let Some(id) = self.pods.get(&at).and_then(|pod| pod.node) else { return };
        let has_quorum = self.has_quorum();
        let Some(node) = self.nodes.get_mut(&id).filter(|_| has_quorum) else { return };
        (node.is_current, node.is_voter) = (true, true);
        node.leads = node.state == MemberState::In;
        let Some(group) = self.partitions.get(partition) else { return };
        if !node.leads || group.contains(&id) || !has_majority(group, |it| self.is_up(it)) {
            return;
        }
        let leaving = group.iter().find(|it| self.nodes[it].state == MemberState::Leaving);
        if let Some(from) = leaving.or(group.first().filter(|_| rebalances)).copied() {
            self.partitions[partition].remove(&from);
            self.partitions[partition].insert(id);
        }
    }

    /// Returns what the operator reads.
    pub(super) fn observe(&self) -> State {
        let pod = |(at, it): (&Ordinal, &ModelPod)| {
            let pod = Pod {
                phase: it.phase,
                is_current: it.image == self.spec.image,
                has_restarted: it.restarts > 0,
                has_identity: it.phase != Phase::Stopped && self.volumes[at].identity.is_some(),
                instruction: it.instruction,
            };
            (*at, pod)
        };
        let responds = self.pods.values().any(|pod| pod.phase == Phase::Ready);
        State {
            spec: self.spec.clone(),
            was_founded: self.was_founded,
            outdated_objects: Vec::new(),
            set: self.set.as_ref().map(|set| StatefulSet {
                replicas: set.replicas,
                is_current: set.image == self.spec.image,
                may_found: set.may_found,
            }),
            pods: self.pods.iter().map(pod).collect(),
            claims: self.volumes.iter().map(|(at, it)| (*at, it.claim)).collect(),
            cluster: if responds { Ok(self.describe()) } else { Err("no pod is ready".into()) },
        }
    }

    fn describe(&self) -> Cluster {
        let member = |(id, node): (&NodeId, &Node)| Member {
            id: *id,
            ordinal: Some(node.ordinal),
            state: node.state,
            is_up: self.is_up(*id),
            replicas: self.replicas_on(*id),
            leads: node.leads.into(),
        };
        let is_led = |group: &BTreeSet<_>| has_majority(group, |id| self.is_up(id));
        let is_settled =
            |id: &NodeId| self.is_up(*id) && self.nodes[id].state != MemberState::Leaving;
        Cluster {
            members: self.nodes.iter().map(member).collect(),
            replication_max: self.replication_max() as u32,
            leaderless: (!self.groups().iter().all(is_led)).then(|| "t".into()),
            under_replicated: (!self.partitions.iter().flatten().all(is_settled))
                .then(|| "t".into()),
            ..Cluster::default()
        }
    }

    /// Performs an action that was planned in the world `seen`. As in Kubernetes, the change of an
    /// object fails if the object has changed since.
    pub(super) fn perform(&mut self, action: &Action, seen: &World) {
        let image = seen.spec.image.clone();
        let set = self.set.as_mut().filter(|it| Some(&**it) == seen.set.as_ref());
        match (action, set) {
            (&Action::CreateSet { replicas, may_found }, _) => {
                self.set.get_or_insert(Set { replicas, image, may_found });
            }
            (Action::UpdateTemplate, Some(set)) => set.image = image,
            (Action::Scale { replicas }, Some(set)) => set.replicas = *replicas,
            (Action::EndFounding, Some(set)) => set.may_found = false,
            (Action::RecordFounding, _) => self.was_founded = true,
            (Action::Instruct(at, _) | Action::DeletePod(at), _) => {
                let same = self.pods.get_mut(at).filter(|it| **it == seen.pods[at]);
                match (action, same) {
                    (Action::Instruct(_, what), Some(pod)) => pod.instruction = Some(*what),
                    (_, Some(pod)) => pod.phase = Phase::Terminating,
                    (_, None) => {}
                }
            }
            (Action::RetireClaim(at), _) => self.set_claim(*at, Claim::Retired),
            (Action::KeepClaim(at), _) => self.set_claim(*at, Claim::InUse),
            (Action::DeleteClaim(at), _) => self.set_claim(*at, Claim::Deleting),
            (Action::Drain(id), _) => self.set_state(*id, MemberState::Drained),
            (Action::Return(id), _) => self.set_state(*id, MemberState::In),
            (Action::Decommission(id), _) => self.set_state(*id, MemberState::Leaving),
            (Action::Remove(id), _) => self.remove(*id),
            _ => {}
        }
    }

    fn remove(&mut self, id: NodeId) {
        if self.has_quorum() && self.replicas_on(id) == 0 {
            self.nodes.remove(&id);
        }
    }

    fn set_claim(&mut self, at: Ordinal, claim: Claim) {
        self.volumes.entry(at).and_modify(|it| it.claim = claim);
    }

    fn set_state(&mut self, id: NodeId, state: MemberState) {
        if self.has_quorum() {
            self.nodes.entry(id).and_modify(|it| it.state = state);
        }
    }
}

impl Node {
    fn new(ordinal: Ordinal) -> Self {
        Self { ordinal, state: MemberState::In, is_current: false, is_voter: false, leads: false }
    }
}

fn has_majority(group: &BTreeSet<NodeId>, counts: impl Fn(NodeId) -> bool) -> bool {
    group.iter().filter(|id| counts(**id)).count() > group.len() / 2
}
