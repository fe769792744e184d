//! Seed corpus of the `kafka_front` fuzz target: the valid requests, encoded as its steps.

use super::{client::advertised, requests::ValidRequest};
use crate::bounded::node::Measured;
use std::{collections::BTreeMap, env, fs, path::Path};

/// A request on the first connection.
const REQUEST: u8 = 0;
/// Step that advances time on that connection, in units of 50 ms.
const ADVANCE_TIME: [u8; 2] = [5 << 1, 2];

fn step(valid: &ValidRequest) -> Vec<u8> {
    let len = u16::try_from(valid.body.len()).expect("requests are small");
    let head = [REQUEST, valid.key as u8, valid.version as u8];
    [&head[..], &len.to_le_bytes(), &valid.body, &ADVANCE_TIME].concat()
}

/// Expects one file per advertised API, with a request that creates the topic followed by all
/// versions of the API.
#[test]
fn frontend_fuzz_seeds_cover_every_request() {
    let node = Measured::start();
    let mut files: BTreeMap<i16, Vec<u8>> = BTreeMap::new();
    // Old Metadata versions always auto-create a missing topic.
    let made = step(&ValidRequest {
        key: 3,
        version: 1,
        flexible: false,
        body: vec![0, 0, 0, 1, 0, 1, b't'],
    });
    for valid in advertised(&node) {
        files.entry(valid.key).or_insert_with(|| made.clone()).extend(step(&valid));
    }
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/seeds/kafka_front");
    for (key, bytes) in files {
        let path = dir.join(format!("api-{key:02}"));
        if env::var_os("UPDATE").is_some() {
            fs::create_dir_all(&dir).expect("a directory");
            fs::write(&path, &bytes).expect("written");
        }
        assert!(
            fs::read(&path).is_ok_and(|is| is == bytes),
            "{} is not up to date: run this test with UPDATE=1",
            path.display()
        );
    }
}
