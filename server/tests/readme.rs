//! The commands of README.md and of a guide, one after the other in one shell, as a newcomer pastes
//! them.

use crate::harness::{command::MILLPOND, program::tool, server};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Command,
};

/// Timeout for all commands together, in seconds.
const TIMEOUT_SECS: &str = "400";
/// Ports used in the README. They are remapped relative to the first.
const PORTS: [u16; 5] = [7400, 7480, 7500, 7580, 7600];
/// From the first port of the README to the last one that is used: HTTP of the third node.
const PORTS_COUNT: u16 = 281;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace")
}

/// The blocks of the README that are marked as commands for a shell.
fn commands(readme: &str) -> String {
    let blocks = readme.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.collect::<Vec<_>>().join("\n")
}

/// A directory that looks like a checkout after `make build`: with the program of this test, and a
/// `make` that has nothing to do.
fn checkout(dir: &Path) -> PathBuf {
    let (release, bin) = (dir.join("target/release"), dir.join("bin"));
    fs::create_dir_all(&release).expect("made");
    fs::create_dir_all(&bin).expect("made");
    symlink(MILLPOND, release.join("millpond")).expect("linked");
    symlink(root().join("benches"), dir.join("benches")).expect("linked");
    let make = bin.join("make");
    fs::write(&make, "#!/bin/sh\n").expect("written");
    fs::set_permissions(&make, fs::Permissions::from_mode(0o755)).expect("set");
    bin
}

/// Runs the commands of a page, with further directories in `PATH`, and checks their output.
fn run_page(page: &str, programs: &[PathBuf], outputs: &[&str]) {
    let readme = fs::read_to_string(root().join(page)).expect("the page exists");
    let mut dir = server::directory();
    let bin = checkout(dir.path());
    // The README's ports may be in use by other tests or by a local server.
    let first = server::ports(PORTS_COUNT);
    let moved = |text: String, port: &u16| {
        text.replace(&port.to_string(), &(first + port - PORTS[0]).to_string())
    };
    let script = PORTS.iter().fold(commands(&readme), moved);
    let first_dirs =
        String::from_iter(programs.iter().chain([&bin]).map(|it| format!("{}:", it.display())));
    let path = first_dirs + &std::env::var("PATH").expect("a path");
    let at = |port: u16| format!("127.0.0.1:{port}");
    // Whatever still runs at the end is stopped; `timeout` ends what does not stop.
    let script = format!("trap 'kill $(jobs -p) 2> /dev/null || true; wait' EXIT\n{script}");
    let mut shell = Command::new("timeout");
    shell
        .args(["--kill-after=20", TIMEOUT_SECS, "bash", "-eux", "-o", "pipefail", "-c", &script])
        .current_dir(dir.path())
        .env_clear();
    shell.envs([("PATH", path), ("HOME", dir.path().display().to_string())]);
    shell.envs([
        ("MILLPOND_LISTEN", at(first)),
        ("MILLPOND_HTTP", at(first + 80)),
        ("MILLPOND_SERVER", at(first)),
    ]);
    // pip takes the packages that `make setup` has downloaded.
    symlink(tool("python/wheels"), dir.path().join("wheels")).expect("linked");
    shell.envs([("PIP_NO_INDEX", "1"), ("PIP_FIND_LINKS", "wheels")]);
    shell.envs(std::env::vars_os().filter(|(name, _)| name == "MILLPOND_RUNTIME"));
    let done = shell.output().expect("timeout is there");
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    if !done.status.success() {
        server::keep_and_print_logs(&mut dir);
        panic!("{}\n{out}\n{err}", done.status);
    }
    for expected in outputs {
        assert!(out.contains(expected), "{expected:?} is missing:\n{out}\n{err}");
    }
}

#[test]
fn commands_of_the_readme_work_in_order() {
    let updated = r#"{"_id":1,"item":"apples","count":5}"#;
    let greetings = ["hello\n", "hello from kcat\n", "hello from Python\n", "hello from r3\n"];
    run_page("README.md", &[], &[&greetings[..], &[updated, "healthy: 3 node(s)"]].concat());
}

#[test]
fn guide_to_sizing_names_the_limit_and_the_wanted_nodes() {
    let programs = [Path::new(MILLPOND).parent().expect("a file").to_owned()];
    let outputs =
        ["the first limit is cpu: likely", "1 may be down; 21.0 days", "has 1 node(s) and wants"];
    run_page("docs/size-a-cluster.md", &programs, &outputs);
}

#[test]
fn guide_to_the_loss_of_a_region_ends_with_all_transfers() {
    let programs = [Path::new(MILLPOND).parent().expect("a file").to_owned(), tool("python/bin")];
    run_page("docs/lose-a-region.md", &programs, &["bob has 110\n", "110 events\n"]);
}
