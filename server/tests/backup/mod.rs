//! Backups and restores with real processes and clients. The programs start their own servers.

use crate::harness::{
    command::MILLPOND,
    program::{Program, tool},
    server::ports,
};

#[test]
fn guide_works_word_for_word() {
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/backup.md");
    Program::python("backup", "guide.py", &[MILLPOND, &ports(8).to_string(), guide]).run();
}

#[test]
fn restores_equal_the_history_under_kills_of_nodes_and_of_minio() {
    let (minio, port) = (tool("bin/minio"), ports(16).to_string());
    Program::python("backup", "kills.py", &[MILLPOND, &port, minio.to_str().unwrap()]).run();
}

#[test]
fn restore_and_undo_work_with_the_other_features() {
    Program::python("backup", "crossings.py", &[MILLPOND, &ports(4).to_string()]).run();
}
