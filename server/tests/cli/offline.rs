//! CLI tests that need no server.

use crate::harness::command::{millpond, run};
use std::{fs, path::Path, process::Stdio};

/// The paths of all commands below one, as its help lists them.
fn commands(path: &[String]) -> Vec<Vec<String>> {
    let args: Vec<&str> = path.iter().map(String::as_str).chain(["--help"]).collect();
    let help = run(&args).ok().out;
    let listed = help
        .lines()
        .skip_while(|line| *line != "Commands:")
        .skip(1)
        .take_while(|line| !line.is_empty());
    // The second line of a description is indented further.
    let names =
        listed.filter_map(|line| line.strip_prefix("  ").filter(|line| !line.starts_with(' ')));
    let names =
        names.filter_map(|line| line.split([' ', ',']).next()).filter(|name| *name != "help");
    // The help of these comes from `millpond-bench`, which has its own golden files.
    let names = names.filter(|name| !["bench", "demo"].contains(name));
    let mut all = vec![path.to_vec()];
    for name in names {
        all.extend(commands(&[path, &[name.to_owned()]].concat()));
    }
    all
}

/// Help texts are kept in files, so that changes are reviewed: `UPDATE=1 cargo test` rewrites them.
#[test]
fn help_matches_golden_files() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let (mut wrong, mut expected) = (Vec::new(), Vec::new());
    for command in commands(&[]) {
        let args: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
        let help = run(&args).ok().out;
        let name = if command.is_empty() { "millpond".into() } else { command.join("-") };
        let path = golden.join(format!("help-{name}.txt"));
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, &help).expect("the repository can be written");
        } else if fs::read_to_string(&path).ok().as_ref() != Some(&help) {
            wrong.push(format!("{name}:\n{help}"));
        }
        expected.push(path);
    }
    assert!(expected.len() > 40, "all commands were found: {expected:?}");
    let files = fs::read_dir(&golden)
        .expect("it is part of the repository")
        .map(|entry| entry.expect("readable").path());
    let stale: Vec<_> = files
        .filter(|path| path.to_string_lossy().contains("/help-") && !expected.contains(path))
        .collect();
    assert!(stale.is_empty(), "no command has this help any more: {stale:?}");
    assert!(wrong.is_empty(), "run with UPDATE=1 if the change is intended:\n{}", wrong.join("\n"));
}

#[test]
fn usage_errors_exit_with_2_and_a_hint() {
    for (args, hint) in [
        (&["topc"][..], "topic"),
        (&["topic", "create"], "<NAME>"),
        (&["topic", "create", "x", "--set", "retention.ms"], "NAME=VALUE"),
        (&["topic", "alter", "x"], "--set"),
        (&["consume", "t", "--from", "soon"], "earliest"),
        (&["consume", "t", "--from-beginning", "--from", "1"], "cannot be used with"),
        (&["consume", "t", "-K", ""], "delimiter"),
        (&["produce", "t", "-H", "=x"], "NAME=VALUE"),
        (&["produce", "t", "-k", "a", "-K", ":"], "cannot be used with"),
        (&["replay", "t", "--rate", "0"], "rate"),
        (&["replay", "t", "--from", "2013-02-01", "--to", "2013-01-01"], "ends before it starts"),
        (&["replay", "t", "--from", "9", "--to", "8"], "ends before it starts"),
        (&["group", "reset", "g", "t"], "--to"),
        (&["group", "reset", "g", "--to", "latest"], "TOPIC"),
        (&["group", "reset", "g", "t", "--to", "latest", "--shift-by", "1"], "cannot be used with"),
        (&["serve", "--server", "node1:7400"], "does not connect"),
        (&["replay", "t", "--into", "u", "--output", "f"], "cannot be used with"),
        (&["serve", "--cores", "none"], "number of cores"),
        (&["serve", "--runtime", "epoll"], "`io-uring` or `glommio`"),
        (&["serve", "--memory", "1 parsec"], "parsec"),
        (&["serve", "--config", "/does/not/exist"], "/does/not/exist"),
        (&["completions", "cmd"], "bash"),
        (&["quota", "set", "c"], "--produce"),
        (&["user", "create", "u", "--iterations", "100"], "4096"),
        (&["user", "create", "u", "--mechanism", "md5"], "scram-sha-512"),
    ] {
        let result = run(args);
        let expected = if args.contains(&"--config") { 1 } else { 2 };
        assert_eq!(result.code, expected, "{args:?}: {result:?}");
        assert!(result.err.contains(hint), "{args:?}: {}", result.err);
        assert!(result.out.is_empty(), "{args:?}: {}", result.out);
    }
    assert_eq!(run(&[]).code, 2, "no command is a mistake too");
}

#[test]
fn connection_error_explains_how_to_start_a_server() {
    // A port that was free a moment ago.
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|l| l.local_addr())
        .expect("loopback")
        .port();
    let server = format!("127.0.0.1:{port}");
    for command in [
        &["topic", "list"][..],
        &["group", "list"],
        &["quota", "list"],
        &["consume", "t"],
        &["produce", "t"],
    ] {
        let result = run(&[command, &["--server", &server]].concat());
        assert_eq!(result.code, 69, "{command:?}: {result:?}");
        assert!(
            result.err.contains("millpond serve") && result.err.contains(&server),
            "{command:?}: {}",
            result.err
        );
    }
    let result = run(&["topic", "list", "--server", &server, "--json"]);
    let error: serde_json::Value = serde_json::from_str(&result.err).expect("errors are JSON too");
    assert_eq!((result.code, error["exit"].as_i64()), (69, Some(69)));
}

#[test]
fn completions_and_man_pages_cover_all_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&["completions", shell]).ok().out;
        for command in [
            "serve", "topic", "produce", "consume", "replay", "group", "quota", "user", "doctor",
            "inspect", "bench",
        ] {
            assert!(script.contains(command), "{shell} does not know {command}");
        }
    }
    assert!(run(&["man"]).ok().out.starts_with(".ie"), "roff");
    let dir = tempfile::tempdir().expect("a directory");
    let pages = dir.path().join("pages");
    run(&["man", "--dir", &pages.display().to_string()]).ok();
    for page in ["millpond.1", "millpond-serve.1", "millpond-topic-create.1"] {
        assert!(pages.join(page).exists(), "{page}");
    }
}

#[test]
fn settings_are_explained_without_a_server() {
    let names: Vec<_> = run(&["topic", "settings", "--json"]).ok().json();
    assert!(names.iter().any(|s| s["name"] == "retention.ms" && s["default"] == "604800000"));
}

#[test]
fn broken_pipe_is_not_an_error() {
    let mut child = millpond(&["completions", "zsh"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    // This usually closes the pipe before the first write. Otherwise the test passes trivially.
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn doctor_runs_all_checks() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let result = run(&["doctor", "--json", "--data", &dir.path().display().to_string()]);
    let checks = result.json();
    let failed = checks.iter().filter(|c| c["status"] == "fail").count();
    assert_eq!(result.code, i32::from(failed > 0), "{result:?}");
    for name in [
        "kernel",
        "io_uring",
        "locked memory",
        "open files",
        "clock",
        "disk",
        "direct I/O",
        "sync latency",
    ] {
        assert!(
            checks.iter().any(|c| c["name"].as_str().is_some_and(|n| n.contains(name))),
            "{name}: {checks:?}"
        );
    }
    assert_eq!(
        fs::read_dir(dir.path()).expect("it is still there").count(),
        0,
        "temporary files are removed"
    );
}

#[test]
fn inspect_reports_unrecognized_files() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), b"something else").expect("written");
    let result = run(&["inspect", &file.path().display().to_string()]).ok();
    assert!(result.out.contains("not one of our files"), "{}", result.out);
    let missing = run(&["inspect", "/does/not/exist"]);
    assert_eq!((missing.code, missing.err.contains("/does/not/exist")), (1, true), "{missing:?}");
}

#[test]
fn bench_and_demo_run_the_harness_beside_the_program_or_in_path() {
    use std::{os::unix::fs::symlink, process::Command};
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (program, path) = (dir.path().join("millpond"), dir.path().join("path"));
    fs::hard_link(env!("CARGO_BIN_EXE_millpond"), &program).expect("linked");
    fs::create_dir(&path).expect("created");
    let run = |line: &str| {
        let output = Command::new(&program).args(line.split(' ')).env("PATH", &path).output();
        let output = output.expect("it starts");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        (output.status.code(), text)
    };
    let (code, error) = run("demo");
    assert!(code == Some(1) && error.contains("millpond-bench was not found"), "{error}");

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/fake-harness");
    symlink(&script, path.join("millpond-bench")).expect("linked");
    for (line, expected) in [
        ("-s a:1 bench --help", "a:1 --help\n"),
        ("--json bench -s a:1 produce -q --rate 5", "a:1 --json produce -q --rate 5\n"),
        ("-s a:1 demo -q --nodes 3", "a:1 --quiet demo --nodes 3\n"),
    ] {
        assert_eq!(run(line), (Some(3), format!("from PATH: {expected}")));
    }
    symlink(&script, dir.path().join("millpond-bench")).expect("linked");
    assert_eq!(run("-s a:1 bench suite").1, "a:1 suite\n");
}
