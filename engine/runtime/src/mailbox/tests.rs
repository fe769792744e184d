#![expect(clippy::disallowed_methods, reason = "the queue is between threads")]

use super::*;
use futures_lite::future::block_on;
use std::thread;

#[test]
fn keeps_the_order_of_each_sender_and_loses_nothing() {
    const SENDERS: u64 = 4;
    const EACH: u64 = 20_000;
    let (sender, mut receiver) = mailbox::<(u64, u64)>(8);
    let threads: Vec<_> = (0..SENDERS)
        .map(|who| {
            let sender = sender.clone();
            thread::spawn(move || {
                block_on(async {
                    for n in 0..EACH {
                        sender.send((who, n)).await.expect("the receiver lives");
                    }
                });
            })
        })
        .collect();
    drop(sender);
    let mut next = [0; SENDERS as usize];
    block_on(async {
        while let Some((who, n)) = receiver.recv().await {
            assert_eq!(n, next[who as usize], "sender {who}");
            next[who as usize] += 1;
        }
    });
    assert_eq!(next, [EACH; SENDERS as usize]);
    for t in threads {
        t.join().expect("a sender panicked");
    }
}

#[test]
fn send_returns_the_message_when_full_or_closed() {
    let (sender, mut receiver) = mailbox(2);
    sender.try_send(1).expect("capacity");
    sender.try_send(2).expect("capacity");
    assert!(matches!(sender.try_send(3), Err(TrySendError::Full(3))));
    assert_eq!(receiver.try_recv(), Some(1));
    sender.try_send(3).expect("capacity");
    assert_eq!(receiver.depth(), 2);
    drop(receiver);
    assert!(matches!(sender.try_send(4), Err(TrySendError::Closed(4))));
    assert!(matches!(block_on(sender.send(5)), Err(Closed(5))));
}

#[test]
fn takes_many_at_once_and_ends_with_the_last_sender() {
    let (sender, mut receiver) = mailbox(16);
    for n in 0..10 {
        sender.try_send(n).expect("capacity");
    }
    let mut got = Vec::new();
    assert_eq!(block_on(receiver.recv_many(&mut got, 4)), 4);
    assert_eq!(block_on(receiver.recv_many(&mut got, 100)), 6);
    assert_eq!(got, (0..10).collect::<Vec<_>>());
    drop(sender);
    assert_eq!(block_on(receiver.recv_many(&mut got, 1)), 0);
}

/// The sender of a message with a reply channel waits until that channel is dropped: a message must
/// not stay in a queue without a receiver.
#[test]
fn message_sent_while_the_receiver_is_dropped_is_dropped_too() {
    use std::sync::{Arc, Barrier, mpsc};
    let barrier = Arc::new(Barrier::new(2));
    let (receivers, to_drop) = mpsc::channel::<super::Receiver<Arc<()>>>();
    let dropping = {
        let barrier = Arc::clone(&barrier);
        std::thread::spawn(move || {
            for receiver in to_drop {
                barrier.wait();
                drop(receiver);
                barrier.wait();
            }
        })
    };
    for round in 0..100_000 {
        let (sender, receiver) = mailbox::<Arc<()>>(4);
        receivers.send(receiver).expect("the other thread runs");
        let message = Arc::new(());
        barrier.wait();
        (0..round % 64).for_each(|_| std::hint::spin_loop());
        let sent = sender.try_send(Arc::clone(&message));
        barrier.wait();
        drop(sent);
        assert_eq!(
            Arc::strong_count(&message),
            1,
            "round {round}: the message is still in the queue"
        );
    }
    drop(receivers);
    dropping.join().expect("the other thread ended well");
}
