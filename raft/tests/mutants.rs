//! Checks that the patches in `tests/mutants` still apply; they must be updated with the code they
//! change. The patches break replication on purpose, and `raft/scripts/cluster-mutants` checks that
//! the simulator detects each.
#![expect(clippy::disallowed_methods, reason = "it reads the patches")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace")
}

fn patches() -> Vec<PathBuf> {
    let listed = fs::read_dir(root().join("raft/tests/mutants")).unwrap();
    listed
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "patch"))
        .collect()
}

/// Runs `git apply` and returns its output. An enclosing repository is ignored, because git would
/// otherwise skip the files.
fn git_apply(patch: &Path, option: &str) -> Result<String, String> {
    let around = root().parent().expect("the workspace is not the root of the disk");
    let mut git = Command::new("git");
    let run = git
        .current_dir(root())
        .env("GIT_CEILING_DIRECTORIES", around)
        .args(["apply", option])
        .arg(patch)
        .output();
    let out = run.expect("git is there");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if out.status.success() { Ok(text(out.stdout)) } else { Err(text(out.stderr)) }
}

#[test]
fn every_mutant_applies_and_has_a_description() {
    let all = patches();
    assert!(all.len() >= 12, "only {} mutants", all.len());
    for patch in &all {
        let name = patch.display();
        let first =
            fs::read_to_string(patch).unwrap().lines().next().unwrap_or_default().to_owned();
        assert!(
            first.ends_with('.') && first.contains(' ') && !first.contains('|'),
            "{name} does not begin with what is broken: {first:?}"
        );
        let changed = git_apply(patch, "--numstat")
            .unwrap_or_else(|stderr| panic!("{name} is no patch: {stderr}"));
        let files: Vec<&str> = changed.lines().filter_map(|line| line.split('\t').nth(2)).collect();
        let is_ours = |file: &&str| {
            ["log/src/", "raft/src/", "server/"].iter().any(|dir| file.starts_with(dir))
        };
        assert!(!files.is_empty() && files.iter().all(is_ours), "{name} changes {files:?}");
        git_apply(patch, "--check")
            .unwrap_or_else(|stderr| panic!("{name} does not apply any more: {stderr}"));
    }
}
