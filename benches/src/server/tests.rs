use super::*;

fn args(server: Option<&str>, client: &[usize]) -> ServerArgs {
    ServerArgs {
        spawn: true,
        dir: None,
        server_cpus: server.map(str::to_owned),
        client_cpus: client.to_vec(),
        server_memory: None,
        program: None,
    }
}

#[test]
fn the_server_has_one_cpu_and_the_client_the_others() {
    let of = |server, client: &[usize]| {
        Placement::of(&args(server, client), &[0, 1, 4, 5]).map(|p| (p.server, p.client))
    };
    assert_eq!(of(None, &[]).expect("fits"), (vec![0], vec![1, 4, 5]));
    assert_eq!(of(Some("2"), &[]).expect("fits"), (vec![0, 1], vec![4, 5]));
    assert_eq!(of(Some("4-5"), &[1]).expect("fits"), (vec![4, 5], vec![1]));
    assert_eq!(of(Some("all"), &[]).expect("fits"), (vec![0, 1, 4, 5], vec![]));
    for (server, client) in [
        (Some("9"), vec![]),
        (Some("2-3"), vec![]),
        (Some("x"), vec![]),
        (Some("5-4"), vec![]),
        (None, vec![7]),
    ] {
        assert!(of(server, &client).is_err(), "{server:?} {client:?}");
    }
}

#[test]
fn metrics_are_added_up_over_their_labels() {
    let text = "# HELP millpond_journal_syncs Flushes.\n# TYPE millpond_journal_syncs counter\n\
                millpond_journal_syncs_total{core=\"0\"} 40\nmillpond_journal_syncs_total{core=\"1\"} 2\n\
                millpond_core_utilisation{core=\"0\"} 0.25\nodd line\n# EOF\n";
    let metrics = Metrics::parse(text);
    assert_eq!(metrics.get("journal_syncs"), 42.0);
    assert_eq!(metrics.get("core_utilisation"), 0.25);
    assert_eq!(metrics.get("missing"), 0.0);
}

#[test]
fn usage_is_the_difference_of_two_samples() {
    let sample_of = |syncs: f64, user_s: f64| {
        let cpu = crate::machine::usage::Cpu { user_s, system_s: 1.0 };
        let process =
            Process { cpu, threads: [("core-0".to_owned(), cpu)].into(), ..Process::default() };
        let cpus_busy_s = Some(10.0 + 1.5 * user_s);
        ServerSample {
            process,
            cpus_busy_s,
            metrics: Metrics([("millpond_journal_syncs_total".to_owned(), syncs)].into()),
        }
    };
    let used = ServerUsage::between(&sample_of(10.0, 1.0), &sample_of(110.0, 3.0), 4.0);
    assert_eq!((used.syncs, used.cpu_s), (100.0, 2.0));
    assert!((used.busiest_share() - 0.5).abs() < 1e-9);
    assert!((used.utilization() - 0.75).abs() < 1e-9, "3 s in 4 s");
    assert_eq!(ServerUsage { cpus_busy: None, ..used.clone() }.utilization(), used.busiest_share());
}
