//! Checks the workspace architecture: which crates exist, which depend on which, and which may use
//! I/O, threading and randomness libraries directly instead of through the runtime trait.
//!
//! A new dependency needs a line here and a decision record in `docs/decisions/`.

use cargo_metadata::{DependencyKind, MetadataCommand, Package};
use std::collections::{BTreeMap, BTreeSet};

/// Each crate with its workspace dependencies and its additional dev-dependencies. A crate may
/// depend only on crates listed before it, which rules out cycles.
const CRATES: &[(&str, &[&str], &[&str])] = &[
    ("millpond-runtime", &[], &[]),
    ("millpond-bson", &[], &[]),
    ("millpond-query", &["millpond-bson"], &[]),
    ("millpond-store", &["millpond-runtime"], &["millpond-runtime"]),
    ("millpond-batch", &[], &[]),
    ("millpond-log", &["millpond-batch", "millpond-runtime"], &["millpond-runtime"]),
    (
        "millpond-raft",
        &["millpond-batch", "millpond-log", "millpond-runtime"],
        &["millpond-runtime"],
    ),
    ("millpond-wire", &[], &[]),
    ("millpond-capacity", &[], &[]),
    ("millpond-client", &["millpond-batch", "millpond-wire"], &[]),
    ("millpond-kafka", &["millpond-wire"], &[]),
    (
        "millpond-shard",
        &["millpond-batch", "millpond-bson", "millpond-query", "millpond-runtime"],
        &[],
    ),
    ("millpond-mongo", &["millpond-bson", "millpond-query", "millpond-shard"], &[]),
    ("millpond-metadata", &["millpond-runtime", "millpond-wire"], &[]),
    ("millpond-coordinator", &["millpond-kafka", "millpond-metadata", "millpond-wire"], &[]),
    (
        "millpond-telemetry",
        &["millpond-batch", "millpond-bson", "millpond-runtime", "millpond-wire"],
        &[],
    ),
    (
        "millpond-resources",
        &["millpond-bson", "millpond-query", "millpond-runtime", "millpond-shard"],
        &[],
    ),
    ("millpond-calls", &["millpond-resources", "millpond-runtime"], &["millpond-runtime"]),
    (
        "millpond-partition",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-log",
            "millpond-metadata",
            "millpond-raft",
            "millpond-runtime",
            "millpond-shard",
            "millpond-wire",
        ],
        &[],
    ),
    (
        "millpond-shard-engine",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-log",
            "millpond-metadata",
            "millpond-partition",
            "millpond-query",
            "millpond-raft",
            "millpond-resources",
            "millpond-runtime",
            "millpond-shard",
            "millpond-store",
            "millpond-telemetry",
        ],
        &[],
    ),
    (
        "millpond-router",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-calls",
            "millpond-coordinator",
            "millpond-metadata",
            "millpond-query",
            "millpond-resources",
            "millpond-runtime",
            "millpond-shard",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &["millpond-runtime"],
    ),
    (
        "millpond-node",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-calls",
            "millpond-coordinator",
            "millpond-log",
            "millpond-metadata",
            "millpond-partition",
            "millpond-query",
            "millpond-raft",
            "millpond-resources",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-shard-engine",
            "millpond-store",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &["millpond-runtime"],
    ),
    (
        "millpond-projections",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-log",
            "millpond-metadata",
            "millpond-node",
            "millpond-partition",
            "millpond-query",
            "millpond-resources",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-wire",
        ],
        &[],
    ),
    (
        "millpond-regions",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-calls",
            "millpond-coordinator",
            "millpond-log",
            "millpond-metadata",
            "millpond-node",
            "millpond-partition",
            "millpond-query",
            "millpond-resources",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-shard-engine",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &[],
    ),
    ("millpond-repository", &[], &[]),
    (
        "millpond-backup",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-coordinator",
            "millpond-log",
            "millpond-metadata",
            "millpond-node",
            "millpond-partition",
            "millpond-projections",
            "millpond-repository",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &[],
    ),
    (
        "millpond-elastic",
        &[
            "millpond-batch",
            "millpond-bson",
            "millpond-capacity",
            "millpond-metadata",
            "millpond-node",
            "millpond-partition",
            "millpond-query",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-shard-engine",
            "millpond-wire",
        ],
        &[],
    ),
    (
        "millpond-frontend",
        &[
            "millpond-backup",
            "millpond-batch",
            "millpond-bson",
            "millpond-calls",
            "millpond-coordinator",
            "millpond-elastic",
            "millpond-kafka",
            "millpond-log",
            "millpond-metadata",
            "millpond-mongo",
            "millpond-node",
            "millpond-partition",
            "millpond-projections",
            "millpond-query",
            "millpond-raft",
            "millpond-regions",
            "millpond-resources",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &["millpond-runtime"],
    ),
    ("millpond-formats", &["millpond-bson"], &[]),
    // The console accesses its node as a client does, so it has no rights of its own.
    ("millpond-console", &["millpond-bson", "millpond-client", "millpond-formats"], &[]),
    ("millpond-migration", &[], &[]),
    ("millpond-objects", &["millpond-repository"], &[]),
    (
        "millpond-cli",
        &[
            "millpond-bson",
            "millpond-client",
            "millpond-formats",
            "millpond-metadata",
            "millpond-migration",
            "millpond-objects",
            "millpond-repository",
            "millpond-runtime",
            "millpond-wire",
        ],
        &[],
    ),
    // The benchmark harness accesses a server as a client does, and the disk directly.
    (
        "millpond-bench",
        &["millpond-batch", "millpond-client", "millpond-wire"],
        &["millpond-log", "millpond-runtime"],
    ),
    (
        "millpond",
        &[
            "millpond-backup",
            "millpond-bson",
            "millpond-cli",
            "millpond-console",
            "millpond-coordinator",
            "millpond-elastic",
            "millpond-frontend",
            "millpond-log",
            "millpond-metadata",
            "millpond-migration",
            "millpond-node",
            "millpond-objects",
            "millpond-projections",
            "millpond-raft",
            "millpond-regions",
            "millpond-router",
            "millpond-runtime",
            "millpond-store",
            "millpond-telemetry",
            "millpond-wire",
        ],
        &[
            "millpond-batch",
            "millpond-bench",
            "millpond-client",
            "millpond-kafka",
            "millpond-partition",
            "millpond-query",
            "millpond-repository",
            "millpond-runtime",
            "millpond-shard",
            "millpond-shard-engine",
        ],
    ),
    (
        "millpond-fuzz",
        &[
            "millpond",
            "millpond-batch",
            "millpond-bson",
            "millpond-coordinator",
            "millpond-kafka",
            "millpond-log",
            "millpond-metadata",
            "millpond-mongo",
            "millpond-node",
            "millpond-query",
            "millpond-raft",
            "millpond-repository",
            "millpond-runtime",
            "millpond-store",
            "millpond-wire",
        ],
        &[],
    ),
];

/// The crates that keep data on a disk or replicate it, and those that run them.
const STORAGE: &[&str] =
    &["millpond-frontend", "millpond-log", "millpond-node", "millpond-raft", "millpond-store"];

/// Crates with the crates that they must not depend on, not even through others.
const INDEPENDENT: &[(&str, &[&str])] = &[
    ("millpond-cli", STORAGE),
    ("millpond-metadata", STORAGE),
    ("millpond-resources", STORAGE),
    ("millpond-router", STORAGE),
    ("millpond-telemetry", STORAGE),
];

/// External crates with side effects, and the workspace crates allowed to depend on them.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("async-task", &["millpond-runtime"]),
    ("crossbeam", &["millpond-runtime"]),
    ("glommio", &["millpond-runtime"]),
    ("hwlocality", &["millpond-runtime"]),
    ("io-uring", &["millpond-bench", "millpond-runtime"]),
    ("libc", &["millpond-bench", "millpond-runtime"]),
    ("socket2", &["millpond-runtime"]),
    ("memmap2", &["millpond"]),
    ("rand", &["millpond-bench", "millpond-client", "millpond-runtime"]),
    // `ring` provides `SystemRandom`: secrets must not be derived from a seed. Code on the cores
    // uses only `tokio::sync`, which needs no runtime; clippy.toml forbids the rest.
    (
        "ring",
        &[
            "millpond",
            "millpond-client",
            "millpond-console",
            "millpond-metadata",
            "millpond-repository",
        ],
    ),
    (
        "tokio",
        &[
            "millpond",
            "millpond-backup",
            "millpond-bench",
            "millpond-calls",
            "millpond-cli",
            "millpond-client",
            "millpond-console",
            "millpond-coordinator",
            "millpond-log",
            "millpond-node",
            "millpond-objects",
            "millpond-partition",
            "millpond-projections",
            "millpond-raft",
            "millpond-regions",
            "millpond-resources",
            "millpond-router",
            "millpond-runtime",
            "millpond-shard-engine",
            "millpond-store",
        ],
    ),
    // HTTP, on the control thread.
    ("tokio-rustls", &["millpond"]),
    ("tokio-stream", &["millpond-client"]),
    ("axum", &["millpond", "millpond-console"]),
    ("prometheus-client", &["millpond"]),
    ("clap", &["millpond", "millpond-bench", "millpond-cli"]),
    // Alternatives to the crates above are not allowed anywhere.
    ("async-io", &[]),
    ("async-std", &[]),
    ("fastrand", &[]),
    ("getrandom", &[]),
    ("hyper", &[]),
    ("mio", &[]),
    ("monoio", &[]),
    ("nix", &[]),
    ("num_cpus", &[]),
    ("parking_lot", &[]),
    ("rayon", &[]),
    ("rustix", &[]),
    ("smol", &[]),
    ("tokio-uring", &[]),
];

/// Returns the workspace crates from Cargo's metadata.
pub(crate) fn workspace_crates() -> Vec<Package> {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml");
    let metadata = MetadataCommand::new()
        .manifest_path(manifest)
        .no_deps()
        .exec()
        .expect("cargo reads the workspace");
    metadata
        .packages
        .into_iter()
        .filter(|package| metadata.workspace_members.contains(&package.id))
        .collect()
}

/// Returns the names of a crate's dev-dependencies if `in_tests`, otherwise of its other
/// dependencies.
fn dependencies(krate: &Package, in_tests: bool) -> BTreeSet<&str> {
    let wanted = |kind| (kind == DependencyKind::Development) == in_tests;
    krate.dependencies.iter().filter(|dep| wanted(dep.kind)).map(|dep| dep.name.as_str()).collect()
}

#[test]
fn dependency_list_has_no_cycles() {
    for (n, (krate, known, known_in_tests)) in CRATES.iter().enumerate() {
        for dep in known.iter().chain(*known_in_tests) {
            assert!(
                CRATES[..n].iter().any(|(above, ..)| above == dep),
                "{krate} depends on {dep}, which is not listed before it"
            );
        }
    }
}

/// Returns a chain of dependencies in [`CRATES`] from one crate to another, with both ends.
fn chain(from: &'static str, to: &str) -> Option<Vec<&'static str>> {
    if from == to {
        return Some(vec![from]);
    }
    let (_, direct, _) = CRATES.iter().find(|(name, ..)| *name == from).expect("a listed crate");
    direct.iter().find_map(|next| Some([vec![from], chain(next, to)?].concat()))
}

#[test]
fn independent_crates_have_no_indirect_dependency() {
    for (krate, others) in INDEPENDENT {
        for other in *others {
            assert!(CRATES.iter().any(|(name, ..)| name == other), "{other} is not a crate");
            assert_eq!(chain(krate, other), None, "{krate} depends on {other}");
        }
    }
}

#[test]
fn indirect_dependency_is_found() {
    let expected = vec!["millpond-console", "millpond-client", "millpond-wire"];
    assert_eq!(chain("millpond-console", "millpond-wire"), Some(expected));
}

#[test]
fn workspace_dependencies_match_the_list() {
    let found = workspace_crates();
    let names: BTreeSet<&str> = found.iter().map(|krate| krate.name.as_str()).collect();
    assert_eq!(names, CRATES.iter().map(|(krate, ..)| *krate).collect(), "crates of the workspace");
    for (name, known, known_in_tests) in CRATES {
        let krate =
            found.iter().find(|krate| krate.name.as_str() == *name).expect("compared above");
        for (in_tests, plan) in [(false, known), (true, known_in_tests)] {
            let deps: BTreeSet<&str> = dependencies(krate, in_tests)
                .into_iter()
                .filter(|dep| names.contains(dep))
                .collect();
            assert_eq!(
                deps,
                plan.iter().copied().collect(),
                "workspace dependencies of {name}{}",
                if in_tests { " in tests" } else { "" }
            );
        }
    }
}

#[test]
fn restricted_crates_are_used_only_where_allowed() {
    let found = workspace_crates();
    let mut touched: BTreeMap<&str, BTreeSet<&str>> =
        RESTRICTED.iter().map(|(what, _)| (*what, BTreeSet::new())).collect();
    for krate in &found {
        for dep in dependencies(krate, false).into_iter().chain(dependencies(krate, true)) {
            if let Some(dependents) = touched.get_mut(dep) {
                dependents.insert(krate.name.as_str());
            }
        }
    }
    for (what, dependents) in RESTRICTED {
        assert_eq!(
            touched[what],
            dependents.iter().copied().collect(),
            "crates that depend on {what}"
        );
    }
}

#[test]
fn every_crate_has_a_description_and_inherits_versions_and_lints() {
    for krate in workspace_crates() {
        assert!(
            krate.description.as_deref().is_some_and(|text| text.ends_with('.')),
            "{} has no description",
            krate.name
        );
        let text = std::fs::read_to_string(&krate.manifest_path).expect("its manifest");
        let own = text.lines().filter(|line| line.contains("version =")).collect::<Vec<_>>();
        assert!(own.is_empty(), "{} has versions of its own: {own:?}", krate.name);
        assert!(text.contains("[lints]\nworkspace = true"), "{} has lints of its own", krate.name);
    }
}
