use super::*;

fn config(memory_bytes: usize) -> NodeConfig {
    NodeConfig {
        data: PathBuf::from("/data"),
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        advertise: "localhost".into(),
        log: LogConfig::default(),
        raft: RaftConfig::default(),
        ip: IpAddr::from([127, 0, 0, 1]),
        tls: false,
        authenticate: false,
        fake_credentials: millpond_metadata::security::FakeCredentials::new(&[0; 32]),
        rack: String::new(),
        join: Vec::new(),
        replace: None,
        new_cluster: false,
        trust_clock: false,
        memory_bytes,
        retention: millpond_coordinator::Retention::default(),
        topics: TopicDefaults::default(),
        documents: DocumentConfig::default(),
        verify_every: None,
        region_delay: std::time::Duration::ZERO,
        region_journal_bytes_max: None,
        release: millpond_metadata::catalog::Release::current(),
        connections_max: 100_000,
        mongo: Default::default(),
        security: Security::default(),
    }
}

#[test]
fn memory_plan_leaves_a_reserve() {
    for memory in [0, 128 << 20, 1 << 30, 64 << 30] {
        for (cores, log_dirs) in [(1, 1), (2, 2), (2, 8), (16, 16), (64, 64)] {
            let plan = config(memory).memory_plan(cores, log_dirs);
            let memory = memory.max(MEMORY_PER_CORE_MIN * cores);
            let all = plan.tail * log_dirs + plan.total(0) * cores;
            assert!(
                all <= memory / 32 * 28 && all >= memory / 32 * 26,
                "{all} of {memory} for {cores} cores: {plan:?}"
            );
            assert!(
                plan.receiving - plan.frame_bytes_max() >= plan.frame_bytes_max(),
                "a frame fits in both the pool and the overflow reserve"
            );
            assert!(plan.total_with_documents(log_dirs / cores) * cores <= memory / 128 * 119);
            assert!(plan.frame_bytes_max() > 2 * millpond_runtime::limits::BATCH_BYTES_MAX);
            assert!(plan.fetch_bytes_max() * 8 <= plan.fetch_responses);
            for log_dir in 0..log_dirs as u16 {
                config(memory)
                    .log_config(log_dir, cores, log_dirs)
                    .check()
                    .expect("the log config is valid");
            }
        }
    }
}

#[test]
fn log_and_catalog_have_the_same_defaults() {
    assert_eq!(group_config(&TopicSettings::default()), GroupConfig::default());
}
