use super::*;
use millpond_runtime::GroupId;
use raft::eraftpb::{Entry, Message};

fn sample(group: u64, bytes: usize) -> Envelope {
    let mut message = Message::default();
    message.entries.push(Entry { data: vec![0; bytes].into(), ..Entry::default() });
    Envelope { group: GroupId(group), payload: crate::wire::Payload::Raft(message) }
}

fn take(queue: &Queue) -> Option<Vec<u64>> {
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(queue.take()).poll(&mut cx) {
        std::task::Poll::Ready(taken) => {
            Some(taken?.iter().map(|envelope| envelope.group.0).collect())
        }
        std::task::Poll::Pending => panic!("there is nothing to take"),
    }
}

#[test]
fn frame_takes_messages_in_order_up_to_size_limit() {
    let queue = Queue::new(usize::MAX);
    for (group, bytes) in [(1, 10), (2, CUT_BYTES), (3, 10)] {
        queue.push(sample(group, bytes));
    }
    assert_eq!(take(&queue), Some(vec![1, 2]), "the message that reaches the limit is the last");
    assert_eq!(take(&queue), Some(vec![3]));
}

#[test]
fn full_queue_drops_messages_but_one_always_fits() {
    let queue = Queue::new(1000);
    for (group, bytes) in [(1, 5000), (2, 10)] {
        queue.push(sample(group, bytes));
    }
    assert_eq!(take(&queue), Some(vec![1]));
    queue.push(sample(3, 10));
    queue.push(sample(4, 10));
    let (messages, bytes) = queue.waiting();
    assert!(messages == 2 && (20..1000).contains(&bytes), "{messages} messages of {bytes} bytes");
    queue.clear();
    assert_eq!(queue.waiting(), (0, 0));
    queue.wake();
    assert_eq!(take(&queue), None, "woken without messages");
    queue.push(sample(5, 10));
    assert_eq!(take(&queue), Some(vec![5]), "cleared messages do not count towards the limit");
}

#[test]
fn heartbeat_yields_frame_with_queued_messages() {
    let queue = Queue::new(1000);
    queue.request_heartbeat();
    assert_eq!(take(&queue), Some(vec![]));
    queue.push(sample(1, 10));
    queue.request_heartbeat();
    assert_eq!(take(&queue), Some(vec![1]), "one frame, not two");
}
