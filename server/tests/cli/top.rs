//! `millpond top`.

use super::served::at;
use crate::harness::{
    Node,
    command::{MILLPOND, isolated},
};
use std::{
    io::{BufRead, BufReader, Read, Write},
    process::Stdio,
};

#[test]
fn top_prints_one_frame_without_a_terminal() {
    let node = Node::start();
    let frame = at(&node).run(&["top"]).ok().out;
    assert!(frame.contains("records in") && frame.contains(&node.address()), "{frame}");
    assert!(!frame.contains('\x1b'), "{frame:?}");
    let json = at(&node).json(&["top"]);
    assert!(json[0]["nodes"][0]["up"] == true && json[0]["topics"].is_array(), "{json:?}");
}

#[test]
fn top_quits_on_a_key_and_restores_the_terminal() {
    let node = Node::start();
    let line = format!("stty -g && '{MILLPOND}' top -s {} && echo && stty -g", node.address());
    for key in [b"q", b"\x03"] {
        // `script` runs the line in a pseudo-terminal.
        let mut script = isolated("timeout", &["60", "script", "-qec", &line, "/dev/null"]);
        script.env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().expect("it starts");
        let mut output = BufReader::new(child.stdout.take().expect("piped"));
        let mut text = String::new();
        while !text.contains("records in") {
            assert!(output.read_line(&mut text).expect("text") > 0, "{text:?}");
        }
        child.stdin.as_mut().expect("piped").write_all(key).expect("written");
        output.read_to_string(&mut text).expect("text");
        assert!(child.wait().expect("it ends").success(), "{text:?}");
        assert!(text.contains("\x1b[?1049l"), "{text:?}");
        assert_eq!(text.lines().next(), text.lines().last(), "the mode is restored");
    }
}
