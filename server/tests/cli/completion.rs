//! Completion of names in a real bash.

use super::served::at;
use crate::harness::{
    Node,
    command::{CommandOutput, isolated, millpond},
};
use std::{net::TcpListener, path::Path};

/// Calls the completion function as bash does, and prints the candidates.
const TAB: &str = r#"
source <("$0" completions bash)
COMP_LINE="millpond $1" COMP_POINT=${#COMP_LINE}
read -ra COMP_WORDS <<< "${COMP_LINE}_"
COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
COMP_WORDS[0]=$0 COMP_WORDS[-1]=${COMP_WORDS[-1]%_}
_millpond "$0" "${COMP_WORDS[-1]##*[=:]}" "${COMP_WORDS[-2]}"
echo -n "${COMPREPLY[*]}"
"#;

fn complete(config: &Path, line: &str) -> String {
    let mut bash = isolated("bash", &["-c", TAB, env!("CARGO_BIN_EXE_millpond"), line]);
    let result = CommandOutput::of(bash.env("XDG_CONFIG_HOME", config)).ok();
    assert_eq!(result.err, "", "{line}");
    result.out
}

#[test]
fn bash_completes_names() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let (at, address) = (at(&node), node.address());
    at.run(&["topic", "create", "events"]).ok();
    at.run_with(&["import", "shop.orders"], "{\"_id\": 1}\n").ok();
    for group in ["app:billing", "a $(b)"] {
        at.run(&["group", "reset", group, "events", "--to", "earliest"]).ok();
    }
    assert_eq!(complete(dir.path(), &format!("-s {address} produce ev")), "events");
    let mut create = millpond(&["profile", "create", "local", "-s", &address]);
    CommandOutput::of(create.env("XDG_CONFIG_HOME", dir.path())).ok();
    let silent = TcpListener::bind("127.0.0.1:0").expect("loopback");
    let silent = format!("consume -s {} ", silent.local_addr().expect("bound"));
    for (line, expected) in [
        ("topic describe e", "events"),
        ("export ", "shop.orders"),
        ("group describe ", r"a\ \$\(b\) app:billing"),
        ("consume events --group=app:b", "billing"),
        ("topic list --profile ", "local"),
        ("topic desc", "describe"),
        ("consume -u ada ", ""),
        (&silent, ""),
    ] {
        assert_eq!(complete(dir.path(), line), expected, "{line}");
    }
}
