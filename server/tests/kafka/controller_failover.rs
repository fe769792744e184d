//! A node forwards a catalog change to the catalog leader, which dies before it responds.

use super::{epochs::NONE, ids::name, raw::Raw};
use crate::harness::{
    Cluster,
    wait::{holds, until},
};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest,
    create_topics_request::CreatableTopic, metadata_request::MetadataRequestTopic,
};

const TIMEOUT_MS: i32 = 30_000;
const UNKNOWN_TOPIC: i16 = 3;

/// Returns the index in `nodes` of the catalog leader according to `server`. Node IDs start at 1,
/// in join order.
fn controller(server: &str) -> usize {
    let response = Raw::connect(server)
        .call(12, &MetadataRequest::default().with_topics(Some(Vec::new())))
        .expect("a response");
    response.controller_id.0 as usize - 1
}

fn create(server: &str, topic: &'static str) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(1)
        .with_replication_factor(3);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
    Raw::connect(server).call(7, &request).expect("a response").topics[0].error_code
}

fn delete(server: &str, topic: &'static str) -> i16 {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![name(topic)])
        .with_timeout_ms(TIMEOUT_MS);
    Raw::connect(server).call(5, &request).expect("a response").responses[0].error_code
}

fn topic_exists(server: &str, topic: &'static str) -> bool {
    let topic = MetadataRequestTopic::default().with_name(Some(name(topic)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    Raw::connect(server).call(12, &request).expect("a response").topics[0].error_code
        != UNKNOWN_TOPIC
}

/// The forwarded changes eventually succeed, and the client never sees an unknown outcome.
#[test]
fn forwarded_catalog_change_is_retried_on_the_next_leader() {
    let mut nodes = Cluster::start(3);
    let servers = nodes.addresses();
    assert_eq!(create(&servers[0], "old"), NONE);
    nodes.settle();
    let leader = controller(&servers[0]);
    let other = &servers[(leader + 1) % servers.len()];
    assert!(topic_exists(other, "old"));
    nodes[leader].signal("STOP");
    let request =
        [("new", create as fn(&str, &'static str) -> i16), ("old", delete)].map(|(topic, send)| {
            let server = other.clone();
            std::thread::spawn(move || send(&server, topic))
        });
    // The requests are forwarded to the suspended leader and wait there while the other nodes elect
    // a new one.
    until("the catalog has a new leader", || holds(controller(other) != leader, leader));
    nodes[leader].kill();
    assert_eq!(request.map(|request| request.join().expect("a response")), [NONE; 2]);
    assert!(topic_exists(other, "new") && !topic_exists(other, "old"));
}
