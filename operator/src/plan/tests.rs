//! Examples of plans.

use super::{Action::*, *};
use crate::{
    spec::{Autoscale, Mode, Spec},
    state::{Claim, Instruction, Member, MemberState, NodeId, Phase, Pod, Scaling, StatefulSet},
};

/// Returns a cluster that is as specified. Ordinal N runs node N + 1, and each node can stop.
fn healthy(nodes: u32) -> State {
    let id = |at| NodeId(u64::from(at) + 1);
    let member = |at| Member {
        id: id(at),
        ordinal: Some(at),
        state: MemberState::In,
        is_up: true,
        replicas: 5,
        leads: 2,
    };
    let pod = |at| Pod {
        phase: Phase::Ready,
        is_current: true,
        has_restarted: false,
        has_identity: true,
        instruction: Some(Instruction::Replace(id(at))),
    };
    State {
        spec: Spec { nodes, ..Spec::default() },
        was_founded: true,
        outdated_objects: Vec::new(),
        set: Some(StatefulSet { replicas: nodes, is_current: true, may_found: false }),
        pods: (0..nodes).map(|at| (at, pod(at))).collect(),
        claims: (0..nodes).map(|at| (at, Claim::InUse)).collect(),
        cluster: Ok(Cluster {
            members: (0..nodes).map(member).collect(),
            replication_max: 3,
            stop_checks: (0..nodes).map(|at| (id(at), Ok(()))).collect(),
            ..Cluster::default()
        }),
    }
}

fn cluster(state: &mut State) -> &mut Cluster {
    state.cluster.as_mut().expect("it responds")
}

fn pod(state: &mut State, ordinal: u32) -> &mut Pod {
    state.pods.get_mut(&ordinal).expect("it exists")
}

fn outdate(state: &mut State) {
    state.pods.values_mut().for_each(|pod| pod.is_current = false);
}

#[track_caller]
fn assert_acts(state: &State, action: Action) {
    assert_eq!(plan(state), Step::Act(action));
}

#[track_caller]
fn assert_waits(state: &State, reason: Reason) {
    let step = plan(state);
    assert!(matches!(step, Step::Wait(found, _) if found == reason), "{step:?}");
}

#[test]
fn paused_cluster_is_left_alone() {
    let mut state = healthy(3);
    assert_eq!(plan(&state), Step::Done);
    (state.spec.nodes, state.spec.paused) = (5, true);
    assert_waits(&state, Reason::Paused);
}

#[test]
fn only_a_resource_without_a_past_may_found() {
    let mut state = healthy(5);
    (state.set, state.cluster, state.was_founded) = (None, Err("down".into()), false);
    state.spec.nodes = 3;
    state.pods.clear();
    assert_acts(&state, CreateSet { replicas: 5, may_found: false });
    state.claims.clear();
    assert_acts(&state, CreateSet { replicas: 3, may_found: true });
    state.was_founded = true;
    assert_acts(&state, CreateSet { replicas: 3, may_found: false });
}

#[test]
fn old_volume_under_a_new_claim_ends_the_founding() {
    let mut state = healthy(3);
    (state.cluster, state.was_founded) = (Err("down".into()), false);
    state.set = Some(StatefulSet { replicas: 3, is_current: true, may_found: true });
    state
        .pods
        .values_mut()
        .for_each(|pod| (pod.phase, pod.has_identity) = (Phase::Starting, false));
    assert_acts(&state, Instruct(0, Instruction::Found));
    pod(&mut state, 2).phase = Phase::Stopped;
    assert_waits(&state, Reason::Founding);
    pod(&mut state, 2).has_identity = true;
    assert_acts(&state, EndFounding);
}

#[test]
fn restart_drains_checks_and_deletes() {
    let mut state = healthy(3);
    outdate(&mut state);
    assert_acts(&state, Drain(NodeId(3)));
    cluster(&mut state).members[2].state = MemberState::Drained;
    assert_waits(&state, Reason::Draining);
    cluster(&mut state).members[2].leads = 0;
    assert_acts(&state, DeletePod(2));
    cluster(&mut state).stop_checks.clear();
    assert_eq!(plan(&state), Step::CheckStop(NodeId(3)));
    cluster(&mut state).stop_checks.insert(NodeId(3), Err("lagging".into()));
    assert_waits(&state, Reason::CannotStop);
}

#[test]
fn drained_node_returns_if_the_plan_changes() {
    let mut reverted = healthy(3);
    cluster(&mut reverted).members[2].state = MemberState::Drained;
    assert_acts(&reverted, Return(NodeId(3)));
    let mut another_failed = reverted;
    outdate(&mut another_failed);
    cluster(&mut another_failed).members[0].is_up = false;
    assert_acts(&another_failed, Return(NodeId(3)));
}

#[test]
fn crashed_old_pod_is_kept_while_the_new_image_fails() {
    let mut state = healthy(3);
    (pod(&mut state, 1).is_current, pod(&mut state, 1).phase) = (false, Phase::Stopped);
    cluster(&mut state).members[1].is_up = false;
    assert_acts(&state, DeletePod(1));
    (pod(&mut state, 2).phase, pod(&mut state, 2).has_restarted) = (Phase::Starting, true);
    assert_waits(&state, Reason::UpgradeWaiting);
}

#[test]
fn shrink_stops_at_the_replication_factor() {
    let mut state = healthy(4);
    (state.spec.nodes, cluster(&mut state).replication_max) = (3, 4);
    assert_waits(&state, Reason::BelowReplicationFactor);
}

#[test]
fn claim_is_kept_while_it_may_belong_to_a_member_with_another_name() {
    let mut state = healthy(4);
    state.spec.nodes = 3;
    pod(&mut state, 3).phase = Phase::Stopped;
    let member = &mut cluster(&mut state).members[3];
    (member.ordinal, member.is_up) = (None, false);
    assert_waits(&state, Reason::Shrinking);
}

#[test]
fn autoscaling_follows_the_server_within_the_limits() {
    let limits = Autoscale { mode: Mode::On, min: 3, max: 6 };
    let with = |limits, settings, nodes_wanted| {
        let mut state = healthy(4);
        (state.spec.nodes, state.spec.autoscale) = (4, Some(limits));
        let scaling = Scaling { settings, nodes_wanted, reason: String::new() };
        cluster(&mut state).scaling = Some(Ok(scaling));
        state
    };
    assert_acts(&with(limits, Some(limits), Some(9)), Scale { replicas: 6 });
    assert_acts(&with(limits, None, Some(9)), ConfigureScaling);
    let advise = Autoscale { mode: Mode::Advise, ..limits };
    assert_eq!(plan(&with(advise, Some(advise), Some(6))), Step::Done);
    let mut unknown = with(limits, Some(limits), None);
    unknown.spec.nodes = 3;
    assert_eq!(plan(&unknown), Step::Done);
    cluster(&mut unknown).scaling = Some(Err("no such command".into()));
    assert_eq!(plan(&unknown), Step::Done);
    cluster(&mut unknown).members[3].state = MemberState::Leaving;
    pod(&mut unknown, 3).instruction = Some(Instruction::Wait);
    assert_waits(&unknown, Reason::Shrinking);
}
