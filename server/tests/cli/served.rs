//! Every command against a real server.

use crate::harness::{
    Node,
    command::{CommandOutput, millpond, run, run_with},
    server::{Server, signal},
};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};

/// Runs commands against one server.
pub(super) struct Cli(String);

impl Cli {
    pub(super) fn run(&self, args: &[&str]) -> CommandOutput {
        self.run_with(args, "")
    }

    pub(super) fn run_with(&self, args: &[&str], input: &str) -> CommandOutput {
        run_with(&[args, &["--server", &self.0]].concat(), input.as_bytes())
    }

    /// Runs a command with `--json` that must succeed.
    pub(super) fn json(&self, args: &[&str]) -> Vec<Value> {
        self.run(&[args, &["--json"]].concat()).ok().json()
    }
}

pub(super) fn at(node: &Node) -> Cli {
    Cli(node.address())
}

fn fields<'a>(values: &'a [Value], name: &str) -> Vec<&'a Value> {
    values.iter().map(|v| &v[name]).collect()
}

#[test]
fn topics_are_created_described_altered_and_deleted() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "orders", "--partitions", "3", "--set", "retention.ms=3600000"])
        .ok();
    let again = at.run(&["topic", "create", "orders"]);
    assert_eq!(again.code, 1, "{again:?}");
    assert!(again.err.contains("orders") && again.err.contains("exists"), "{}", again.err);
    at.run(&["topic", "create", "orders", "--partitions", "3", "--if-not-exists"]).ok();
    assert_eq!(fields(&at.json(&["topic", "list"]), "topic"), [&json!("orders")]);
    let printed = at.run(&["topic", "describe", "orders"]).ok().out;
    assert!(printed.contains("orders") && printed.contains("retention.ms"), "{printed}");
    at.run(&["topic", "alter", "orders", "--set", "retention.ms=7200000"]).ok();
    let printed = serde_json::to_string(&at.json(&["topic", "describe", "orders"])).expect("JSON");
    assert!(printed.contains("7200000"), "{printed}");
    let wrong = at.run(&["topic", "alter", "orders", "--set", "retention.ms=soon"]);
    assert_eq!(wrong.code, 1, "{wrong:?}");
    assert!(wrong.err.contains("retention.ms"), "{}", wrong.err);
    at.run(&["topic", "delete", "orders", "--yes"]).ok();
    assert!(at.json(&["topic", "list"]).is_empty());
    let gone = at.run(&["consume", "orders", "--until-end"]);
    assert_eq!(gone.code, 1, "{gone:?}");
    assert!(gone.err.contains("orders"), "{}", gone.err);
}

#[test]
fn produced_lines_are_consumed() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "lines"]).ok();
    let printed = at.run_with(&["produce", "lines"], "one\ntwo\n\nfour").ok();
    assert!(printed.out.is_empty() && printed.err.contains("4 records"), "{printed:?}");
    assert_eq!(
        at.run(&["consume", "lines", "--from-beginning", "--until-end"]).ok().out,
        "one\ntwo\n\nfour\n"
    );
    assert_eq!(at.run(&["consume", "lines", "--from", "1", "-n", "2"]).ok().out, "two\n\n");
    assert_eq!(at.run(&["consume", "lines", "--until-end"]).ok().out, "", "it begins at the end");
    let placed = at.run(&["consume", "lines", "--from", "3", "-n", "1", "--with-place"]).ok().out;
    assert!(placed.starts_with("lines-0\t3\t") && placed.ends_with("\tfour\n"), "{placed}");
    let outside =
        at.run(&["consume", "lines", "--from", "9", "--until-end", "--partition", "0"]).ok();
    assert_eq!(outside.out, "", "nothing is there yet");
    assert_eq!(
        at.run(&["consume", "lines", "--from", "0", "--until-end", "--partition", "7"]).code,
        1
    );
}

#[test]
fn consume_follows_new_records() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "live"]).ok();
    at.run_with(&["produce", "live"], "before\n").ok();
    let mut child = millpond(&["consume", "live", "--from-beginning", "--server", &at.0])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    let mut lines =
        BufReader::new(child.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
    assert_eq!(lines.next().as_deref(), Some("before"));
    at.run_with(&["produce", "live"], "after\n").ok();
    assert_eq!(lines.next().as_deref(), Some("after"));
    // As Ctrl-C does.
    signal(&child, "INT");
    assert_eq!(lines.next(), None);
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(
        (output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()),
        (Some(0), "")
    );
}

#[test]
fn keys_and_timestamps_are_taken_from_json_fields() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "flights", "--partitions", "2", "--set", "retention.ms=-1"]).ok();
    at.run(&["topic", "create", "short"]).ok();
    let lines = "{\"id\":\"a\",\"at\":\"2013-01-01T10:00:00Z\"}\n{\"id\":\"b\",\"at\":\"2013-01-02T10:00:00Z\"}\n\
        {\"id\":\"a\",\"at\":\"2013-01-03T10:00:00Z\"}\n";
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), zstd::encode_all(lines.as_bytes(), 1).expect("compressed"))
        .expect("written");
    let path = file.path().display().to_string();
    let produced = at
        .run(&["produce", "flights", &path, "--key-field", "id", "--time-field", "at", "--json"])
        .ok();
    assert_eq!((&produced.json()[0]["records"], produced.err.as_str()), (&json!(3), ""));
    let expiring = at.run(&["produce", "short", &path, "--time-field", "at"]).ok();
    assert!(
        expiring.err.contains("2013-01-01") && expiring.err.contains("retention.ms=-1"),
        "{}",
        expiring.err
    );
    let read = at.json(&["replay", "flights", "--merge", "--from", "2013-01-02"]);
    assert_eq!(fields(&read, "key"), ["b", "a"]);
    assert_eq!(read[0]["time"], "2013-01-02T10:00:00.000Z");
    let bad =
        at.run_with(&["produce", "flights", "--key-field", "id"], "{\"id\":\"c\"}\nnonsense\n");
    assert_eq!(bad.code, 1, "{bad:?}");
    assert!(bad.err.contains("line 2") && bad.err.contains("--skip-bad"), "{}", bad.err);
    let skipped = at.run_with(
        &["produce", "flights", "--key-field", "id", "--skip-bad", "--json"],
        "nonsense\n{\"id\":\"c\"}\n",
    );
    assert_eq!(skipped.ok().json()[0]["skipped"], 1);
}

#[test]
fn key_and_header_options_match_kafka_tools() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "keyed"]).ok();
    at.run_with(
        &["produce", "keyed", "-K", ":", "-Z", "-H", "source=web", "-H", "empty=", "-H", "null"],
        "a:1:x\nb:\n",
    )
    .ok();
    at.run_with(&["produce", "keyed", "--key", "c"], "3\n").ok();
    at.run_with(&["produce", "keyed", "-K", "\\t"], "d\t4\n").ok();
    let read = at.json(&["consume", "keyed", "--from-beginning", "--until-end"]);
    assert_eq!(fields(&read, "key"), ["a", "b", "c", "d"]);
    assert_eq!(fields(&read, "value"), [&json!("1:x"), &Value::Null, &json!("3"), &json!("4")]);
    let header = |name: &str, value: Option<&str>| json!({ "name": name, "value": value });
    assert_eq!(
        read[0]["headers"],
        json!([header("source", Some("web")), header("empty", Some("")), header("null", None)])
    );
    assert_eq!(read[2].get("headers"), None);
    let missing = at.run_with(&["produce", "keyed", "-K", ":"], "e:5\nnothing\n");
    assert!(
        missing.code == 1 && missing.err.contains("line 2") && missing.err.contains("delimiter"),
        "{missing:?}"
    );
    assert_eq!(at.run(&["consume", "keyed", "-o", "-2", "-e", "-K", "="]).ok().out, "d=4\ne=5\n");
}

/// Timestamps of a topic need not increase with its offsets.
#[test]
fn time_range_selects_records_by_timestamp() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "late", "--set", "retention.ms=-1"]).ok();
    let days = ["09", "12", "10", "15", "11", "09", "10", "13", "11"];
    let lines: Vec<String> =
        days.iter().map(|day| format!("{{\"at\":\"2013-01-{day}T12:00:00Z\"}}")).collect();
    at.run_with(&["produce", "late", "--time-field", "at"], &lines.join("\n")).ok();
    let expected = |from: &str, to: &str| -> String {
        let in_range = days.iter().zip(&lines).filter(|(day, _)| (from..to).contains(*day));
        in_range.map(|(_, line)| format!("{line}\n")).collect()
    };
    assert_eq!(
        at.run(&["replay", "late", "--from", "2013-01-10", "--to", "2013-01-12"]).ok().out,
        expected("10", "12")
    );
    assert_eq!(
        at.run(&["replay", "late", "--from", "1357819200000", "--to", "2013-01-13"]).ok().out,
        expected("10", "13"),
        "ms since 1970"
    );
    assert_eq!(at.run(&["replay", "late", "--to", "2013-01-10"]).ok().out, expected("", "10"));
    assert_eq!(
        at.run(&["consume", "late", "--from", "2013-01-11", "--until-end"]).ok().out,
        expected("11", "99")
    );
    assert_eq!(
        at.run(&["consume", "late", "--from", "2013-01-11", "-n", "5"]).ok().out,
        expected("11", "99")
    );
}

#[test]
fn range_is_replayed_into_a_file_and_into_a_topic() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "from"]).ok();
    at.run(&["topic", "create", "into"]).ok();
    let lines: Vec<String> = (0..1_000).map(|n| format!("line {n}")).collect();
    at.run_with(&["produce", "from"], &(lines.join("\n") + "\n")).ok();
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("out").display().to_string();
    let printed =
        at.run(&["replay", "from", "--from", "100", "--to", "900", "--output", &path]).ok();
    assert!(printed.err.contains("800 records"), "{printed:?}");
    at.run(&["produce", "part", &path]).ok();
    assert!(
        at.run(&["replay", "part"]).ok().out == lines[100..900].join("\n") + "\n",
        "wrong range"
    );
    let printed = at.json(&["replay", "from", "--into", "into", "--rate", "100000/s"]);
    assert_eq!(printed[0]["records"], 1_000);
    assert!(at.run(&["replay", "into"]).ok().out == lines.join("\n") + "\n", "other records");
}

#[test]
fn replay_creates_its_target_like_the_source() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "from", "--partitions", "3", "--set", "retention.ms=-1"]).ok();
    at.run_with(&["produce", "from", "-K", ":"], "a:1\nb:2\nc:3\n").ok();
    let result = at.run(&["replay", "from", "--into", "new"]).ok();
    assert!(result.err.contains("created topic new"), "{result:?}");
    let topics = at.json(&["topic", "list"]);
    assert_eq!(fields(&topics, "topic"), ["from", "new"]);
    for topic in &topics {
        assert_eq!(topic["settings"]["retention.ms"], "-1");
        let partitions = topic["partitions"].as_array().expect("a list");
        let ends: u64 = partitions.iter().filter_map(|p| p["end_offset"].as_u64()).sum();
        assert_eq!((partitions.len(), ends), (3, 3), "{topic}");
    }
    let missing = at.run(&["replay", "nowhere", "--into", "other"]);
    assert_eq!(missing.code, 1, "{missing:?}");
    assert_eq!(
        at.json(&["topic", "list"]).len(),
        2,
        "nothing is created for a topic that does not exist"
    );
}

#[test]
fn group_offsets_are_committed_and_can_be_reset() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "work"]).ok();
    at.run_with(&["produce", "work"], "1\n2\n3\n4\n").ok();
    let first =
        at.run(&["consume", "work", "--group", "g", "--from-beginning", "-n", "3"]).ok().out;
    assert_eq!(first, "1\n2\n3\n");
    let rest =
        at.run(&["consume", "work", "--group", "g", "--from-beginning", "--until-end"]).ok().out;
    assert_eq!(rest, "4\n");
    let groups = at.json(&["group", "list"]);
    assert_eq!(fields(&groups, "group"), [&json!("g")]);
    let printed = at.run(&["group", "describe", "g"]).ok().out;
    assert!(printed.contains("work"), "{printed}");
    at.run(&["group", "seek", "g", "work", "--to", "1"]).ok();
    let again = at.run(&["consume", "work", "--group", "g", "--until-end"]).ok().out;
    assert_eq!(again, "2\n3\n4\n");
}

/// Offsets of empty partitions are committed too, so the group's next consumer reads records
/// appended to them later.
#[test]
fn group_commits_offsets_of_empty_partitions() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "work", "--partitions", "4"]).ok();
    at.run_with(&["produce", "work", "--partition", "1"], "1\n").ok();
    assert_eq!(
        at.run(&["consume", "work", "--group", "g", "--from-beginning", "--until-end"]).ok().out,
        "1\n"
    );
    for partition in ["0", "1", "2", "3"] {
        at.run_with(&["produce", "work", "--partition", partition], "more\n").ok();
    }
    assert_eq!(
        at.run(&["consume", "work", "--group", "g", "--until-end"]).ok().out,
        "more\n".repeat(4)
    );
    assert_eq!(at.run(&["consume", "work", "--group", "g", "--until-end"]).ok().out, "");
}

#[test]
fn group_reset_accepts_kafka_style_options() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "work", "--partitions", "2"]).ok();
    at.run_with(&["produce", "work", "--partition", "0"], "1\n2\n3\n4\n").ok();
    at.run_with(&["produce", "work", "--partition", "1"], "5\n6\n").ok();
    let reset = |args: &[&str]| -> Vec<(Value, Value)> {
        let result = &at.json(&[&["group", "reset", "g"], args].concat())[0];
        let positions = result["positions"].as_array().expect("a list");
        positions.iter().map(|p| (p["before"].clone(), p["offset"].clone())).collect()
    };
    let moved = |offsets: &[(Option<u64>, u64)]| {
        offsets.iter().map(|(b, a)| (json!(b), json!(a))).collect::<Vec<_>>()
    };
    assert_eq!(reset(&["work", "--to", "earliest"]), moved(&[(None, 0), (None, 0)]));
    assert_eq!(
        reset(&["--topic", "work", "--to-latest", "--execute"]),
        moved(&[(Some(0), 4), (Some(0), 2)])
    );
    assert_eq!(
        reset(&["--all-topics", "--shift-by", "-3", "--dry-run"]),
        moved(&[(Some(4), 1), (Some(2), 0)])
    );
    assert_eq!(reset(&["work:0", "--shift-by", "-3"]), moved(&[(Some(4), 1)]));
    assert_eq!(reset(&["work", "--to-offset", "1"]), moved(&[(Some(1), 1), (Some(2), 1)]));
    assert_eq!(
        reset(&["work", "--to-datetime", "2013-01-01T00:00:00.000"]),
        moved(&[(Some(1), 0), (Some(1), 0)])
    );
    let printed = at.run(&["group", "reset", "g", "work", "--to", "end"]).ok().out;
    assert!(
        printed.contains("BEFORE") && printed.contains("group g moved in 2 partitions"),
        "{printed}"
    );
    let missing = at.run(&["group", "reset", "new", "work", "--shift-by", "1"]);
    assert!(missing.code == 1 && missing.err.contains("no committed offset"), "{missing:?}");
    assert_eq!(at.run(&["group", "reset", "g", "work:7", "--to", "end"]).code, 1);
}

#[test]
fn quotas_are_set_and_shown() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["quota", "set", "greedy", "--produce", "1MB"]).ok();
    let printed = serde_json::to_string(&at.json(&["quota", "list"])).expect("JSON");
    assert!(printed.contains("greedy") && printed.contains("1000000"), "{printed}");
    at.run(&["quota", "set", "--user", "ann", "--fetch", "2MB"]).ok();
    at.run(&["quota", "set", "greedy", "--all-users", "--produce", "3MB"]).ok();
    let quota = |user: Option<&str>, client: Option<&str>, produce: u64, fetch: u64| json!({ "user": user, "client_id": client, "produce_bytes_per_s": produce, "fetch_bytes_per_s": fetch });
    let all = [
        quota(None, Some("greedy"), 1_000_000, 0),
        quota(Some(""), Some("greedy"), 3_000_000, 0),
        quota(Some("ann"), None, 0, 2_000_000),
    ];
    assert_eq!(at.json(&["quota", "list"]), all);
    at.run(&["quota", "set", "--user", "ann", "--fetch", "0"]).ok();
    assert_eq!(at.json(&["quota", "list"]), all[..2]);
}

#[test]
fn users_are_created_listed_and_deleted() {
    let mut node = Node::start();
    let printed = |node: &Node| at(node).json(&["user", "list"]);
    at(&node)
        .run_with(
            &["user", "create", "ann", "--mechanism", "scram-sha-256", "--iterations", "4096"],
            "first secret\n",
        )
        .ok();
    let kept = |mechanism: &str, iterations: u32| json!({ "mechanism": mechanism, "iterations": iterations });
    assert_eq!(
        printed(&node),
        [json!({ "user": "ann", "credentials": [kept("SCRAM-SHA-256", 4096)] })]
    );
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), "another secret\nwhatever follows").expect("it is written");
    let path = file.path().display().to_string();
    at(&node).run(&["user", "create", "ann", "--password-file", &path]).ok();
    at(&node).run(&["user", "create", "bob", "--password-file", &path]).ok();
    node.kill();
    node.serve();
    let both = [kept("SCRAM-SHA-256", 15_000), kept("SCRAM-SHA-512", 15_000)];
    assert_eq!(
        printed(&node),
        ["ann", "bob"].map(|user| json!({ "user": user, "credentials": both }))
    );
    at(&node).run(&["user", "delete", "ann"]).ok();
    let again = at(&node).run(&["user", "delete", "ann"]);
    assert!(again.code == 1 && again.err.contains("no user ann"), "{again:?}");
    assert_eq!(fields(&printed(&node), "user"), [&json!("bob")]);
    let empty = at(&node).run_with(&["user", "create", "eve"], "\n");
    assert!(empty.code == 1 && empty.err.contains("must be 1 to 1024"), "{empty:?}");
}

#[test]
fn inspect_describes_files_and_detects_corruption() {
    let mut node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "kept"]).ok();
    at.run_with(&["produce", "kept"], "something\n").ok();
    node.kill();
    let data = node.data().display().to_string();
    let printed = run(&["inspect", &data]).ok().out;
    assert!(printed.contains("journal file 1") && printed.contains("of cluster"), "{printed}");
    let journal = node.data().join("core-00/journal/00000001.jnl");
    let mut bytes = fs::read(&journal).expect("a journal");
    bytes[20] ^= 1;
    let broken = node.data().join("broken");
    fs::write(&broken, &bytes).expect("written");
    let result = run(&["inspect", "--json", &broken.display().to_string()]);
    assert_eq!((result.code, &result.json()[0]["damaged"]), (1, &json!(true)));
}

/// Cores share a port, so a second server could also bind it and receive some of the clients.
#[test]
fn second_server_cannot_bind_a_port_in_use() {
    let node = Node::start();
    let address = node.address();
    let (host, port) = address.rsplit_once(':').expect("an address");
    let port: u16 = port.parse().expect("a port");
    for taken in [port, port + 1, port - 1] {
        let mut other = Server::new();
        let mut command = millpond(&["serve", "--no-pin", "--cores=1", "--http=off"]);
        command.args(["--listen", &format!("{host}:{taken}")]).current_dir(other.dir());
        other.spawn(&mut command);
        assert!(!other.wait_for_exit().success());
        assert!(other.log().contains("cannot listen") && other.log().contains("--listen"));
    }
}

/// A huge disk reserve simulates a full disk.
#[test]
fn full_disk_is_reported_at_once() {
    let mut node = Node::start();
    at(&node).run(&["topic", "create", "t"]).ok();
    assert!(at(&node).run(&["cluster", "health"]).ok().out.starts_with("healthy: 1 node(s)"));
    node.kill();
    node.args = vec!["--disk-reserve".into(), "1000TiB".into()];
    node.serve();
    // A command that waited for a change would outlast the time limit of the test.
    let health = at(&node).run(&["cluster", "health", "--wait", "24h"]);
    assert!(
        health.code == 1
            && health.err.contains("the disk of node 1 is full, and it refuses writes"),
        "{health:?}"
    );
    // Writes to preallocated files may succeed until the server has checked the free space.
    let refused = loop {
        let result = at(&node).run_with(&["produce", "t"], "more\n");
        if result.code != 0 {
            break result;
        }
    };
    assert!(refused.code == 1 && refused.err.contains("is full:"), "{refused:?}");
    let created = at(&node).run(&["topic", "create", "u"]);
    assert!(created.code == 1 && created.err.contains("is full:"), "{created:?}");
    assert!(!(refused.err + &created.err).contains("timed out"), "the commands retried");
}

#[test]
fn data_files_are_readable_only_by_their_owner() {
    use std::os::unix::fs::MetadataExt;
    let node = Node::start();
    at(&node).run(&["topic", "create", "t"]).ok();
    let mut dirs = vec![node.data()];
    let mut files = 0;
    while let Some(dir) = dirs.pop() {
        assert_eq!(dir.metadata().expect("it is there").mode() & 0o777, 0o700, "{}", dir.display());
        for entry in std::fs::read_dir(&dir).expect("ours").map(|entry| entry.expect("ours").path())
        {
            if entry.is_dir() {
                dirs.push(entry);
            } else {
                assert_eq!(
                    entry.metadata().expect("it is there").mode() & 0o777,
                    0o600,
                    "{}",
                    entry.display()
                );
                files += 1;
            }
        }
    }
    assert!(files > 2, "{files} files");
}
