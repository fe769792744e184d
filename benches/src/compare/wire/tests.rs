use super::*;

/// Encodes a Metadata v1 response with one broker and one topic with the given partition leaders.
fn metadata(leaders: &[i32]) -> Vec<u8> {
    let mut body = Body::default();
    body.count(1).int(1).text("127.0.0.1").int(9092).short(-1);
    body.int(1)
        .count(1)
        .short(0)
        .text("events")
        .byte(0)
        .count(i32::try_from(leaders.len()).expect("few"));
    for (n, leader) in leaders.iter().enumerate() {
        body.short(0)
            .int(i32::try_from(n).expect("few"))
            .int(*leader)
            .count(1)
            .int(1)
            .count(1)
            .int(1);
    }
    body.0
}

#[test]
fn a_request_has_its_length_its_header_and_its_body() {
    let frame = frame(3, 1, &[7, 8]);
    assert_eq!(frame.len(), 4 + 2 + 2 + 4 + 2 + CLIENT.len() + 2);
    assert_eq!(frame[..12], [0, 0, 0, 26, 0, 3, 0, 1, 0, 0, 0, 1]);
    assert_eq!(&frame[14..28], CLIENT.as_bytes());
    assert_eq!(frame[28..], [7, 8]);
}

#[test]
fn leaders_are_counted() {
    assert_eq!(Response(&metadata(&[1, 1, 1])).leader_count().expect("well-formed"), 3);
    assert_eq!(Response(&metadata(&[1, -1])).leader_count().expect("well-formed"), 1);
    assert_eq!(Response(&metadata(&[])).brokers().expect("well-formed"), 1);
}

#[test]
fn truncated_response_is_an_error_at_every_length() {
    let whole = metadata(&[1, 2]);
    for len in 0..whole.len() {
        assert!(Response(&whole[..len]).leader_count().is_err(), "after {len} bytes");
    }
}

#[test]
fn produce_error_code_is_parsed() {
    let mut body = Body::default();
    body.count(1).text("events").count(1).int(0).short(6);
    assert_eq!(Response(&body.0).produce_error_code().expect("well-formed"), 6);
}
