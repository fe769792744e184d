//! The commands of README.md, one after the other in one shell, as a newcomer pastes them.

use crate::ports;
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Command,
};

/// Timeout for all commands together, in seconds.
const TIMEOUT_SECS: &str = "400";
/// Ports used in the README. They are remapped relative to the first.
const PORTS: [u16; 4] = [7400, 7480, 7500, 7600];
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

/// Installs the clients of Kafka that the README uses, where they are missing.
fn install() {
    let script = "kcat -V > /dev/null 2>&1 && python3 -c 'import ensurepip' && exit; set -e; s=; [ \
             \"$(id -u)\" -eq 0 ] || s=sudo; $s apt-get update -qq; \
             DEBIAN_FRONTEND=noninteractive $s apt-get install -y -qq kcat python3-venv";
    let done = Command::new("sh").args(["-c", script]).output().expect("a shell");
    assert!(
        done.status.success(),
        "install kcat and python3-venv: {}",
        String::from_utf8_lossy(&done.stderr)
    );
}

/// A directory that looks like a checkout after `make build`: with the program of this test, and a
/// `make` that has nothing to do.
fn checkout(dir: &Path) -> PathBuf {
    let (release, bin) = (dir.join("target/release"), dir.join("bin"));
    fs::create_dir_all(&release).expect("made");
    fs::create_dir_all(&bin).expect("made");
    symlink(env!("CARGO_BIN_EXE_millpond"), release.join("millpond")).expect("linked");
    symlink(root().join("benches"), dir.join("benches")).expect("linked");
    let make = bin.join("make");
    fs::write(&make, "#!/bin/sh\n").expect("written");
    fs::set_permissions(&make, fs::Permissions::from_mode(0o755)).expect("set");
    bin
}

#[test]
fn commands_of_the_readme_work_in_order() {
    install();
    let readme = fs::read_to_string(root().join("README.md")).expect("a README");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let bin = checkout(dir.path());
    // The README's ports may be in use by other tests or by a local server.
    let first = ports::free_ports(PORTS_COUNT);
    let moved = |text: String, port: &u16| {
        text.replace(&port.to_string(), &(first + port - PORTS[0]).to_string())
    };
    let script = PORTS.iter().fold(commands(&readme), moved);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("a path"));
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
    shell.envs(std::env::vars_os().filter(|(name, _)| name == "MILLPOND_RUNTIME"));
    let done = shell.output().expect("timeout is there");
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    let log = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
    assert!(
        done.status.success(),
        "{}\n{out}\n{err}\n{}\n{}",
        done.status,
        log("server.log"),
        log("cluster.log")
    );
    let updated = r#"{"_id":1,"item":"apples","count":5}"#;
    for expected in [
        "hello\n",
        "hello from kcat\n",
        "hello from Python\n",
        updated,
        "healthy: 3 node(s)",
        "hello from r3\n",
    ] {
        assert!(out.contains(expected), "{expected:?} is missing:\n{out}\n{err}");
    }
}
