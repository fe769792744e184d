use super::*;
use millpond_node::shared::Identity;

fn view_of(shared: Arc<Shared>) -> View {
    View::new(
        shared,
        1,
        Access {
            ip: Ipv4Addr::LOCALHOST.into(),
            needs_login: false,
            checks_rights: false,
            tls: None,
        },
        1 << 30,
    )
}

#[test]
fn node_reports_its_identity_from_recovery_through_shutdown() {
    let shared = Arc::new(Shared::new());
    let view = view_of(Arc::clone(&shared));
    let who = || (view.about().cluster_id, view.about().node_id);
    assert_eq!(who(), (String::new(), 0));
    let identity = Identity { cluster_id: 0xabc, node_id: 7, log_dirs: 1 };
    let known = || ("0000000000000abc".to_owned(), 7);
    shared.advance(Stage::Recovering(identity));
    assert_eq!(who(), known());
    shared.advance(Stage::Serving { identity, port: 1, ports: Arc::from([2]) });
    assert_eq!(who(), known());
    shared.stop();
    assert_eq!((who(), view.unready()), (known(), vec!["stopping".to_owned()]));
}

#[test]
fn node_catching_up_on_metadata_is_not_ready() {
    let shared = Arc::new(Shared::new());
    let view = view_of(Arc::clone(&shared));
    let identity = Identity { cluster_id: 1, node_id: 2, log_dirs: 1 };
    assert_eq!(view.unready(), ["starting"]);
    shared.advance(Stage::Recovering(identity));
    assert_eq!(view.unready(), ["recovering the journals"]);
    shared.set_catching_up(true);
    assert_eq!(view.unready(), [CATCHING_UP]);
    shared.advance(Stage::Serving { identity, port: 1, ports: Arc::from([2]) });
    assert_eq!(
        view.unready(),
        [CATCHING_UP],
        "the startup wait has timed out, and clients get retriable errors"
    );
    shared.set_catching_up(false);
    assert_eq!(view.unready(), [""; 0]);
    shared.set_catching_up(true);
    shared.stop();
    assert_eq!(view.unready(), ["stopping"]);
}

#[test]
fn node_stopped_before_recovery_reports_no_identity() {
    let shared = Arc::new(Shared::new());
    shared.stop();
    assert_eq!(view_of(shared).about().cluster_id, "");
}
