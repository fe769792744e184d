use super::*;
use bytes::{Bytes, BytesMut};
use futures_lite::future::{or, zip};
use millpond_runtime::{
    Conn, CoreId, Listener, Rt, Runtime, SchedulingClass,
    rt::timeout,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{cell::Cell, convert::Infallible, net::SocketAddr, rc::Rc, time::Duration};

const CALLER: NodeId = NodeId(1);
const CALLED: NodeId = NodeId(2);
const PORT: u16 = 9000;
const RESPONSE_BYTES: usize = 64 << 10;
const SECOND: Duration = Duration::from_secs(1);

/// Returns each request after as many seconds as its first byte says.
async fn echo(rt: Runtime) -> Result<Infallible, String> {
    let listener = rt.listen(([0, 0, 0, 0], PORT).into()).await.expect("the port is free");
    let (mut read, mut write) = listener.accept().await.expect("a connection").split();
    let channel = Rc::new(Channel::default());
    let mut inbox = Inbox::new(&channel, &mut read, BytesMut::new());
    assert_eq!(inbox.bytes(HANDSHAKE_BYTES).await?, handshake(7, CALLED, CallClass::Read));
    let receiving = async {
        loop {
            let head = inbox.next_head().await?;
            let body = inbox.bytes(head.body_bytes).await?;
            let (delay, channel) = (rt.sleep(SECOND * body[0].into()), Rc::clone(&channel));
            rt.spawn("echo", SchedulingClass::Serve, async move {
                delay.await;
                channel.push(Message { id: head.id, body, permit: None });
            });
        }
    };
    or(receiving, async { Err(or(channel.send_to(&mut write), channel.keep_alive(&rt)).await) })
        .await
}

struct Client {
    rt: Runtime,
    links: Links,
    at: SocketAddr,
}

impl Client {
    async fn call(&self, seconds: u8, len: usize) -> Result<Message, CallError> {
        let body: Bytes = [seconds].into_iter().chain((1..len).map(|n| (n % 251) as u8)).collect();
        let to = Destination { node: CALLED, log_dir: 0 };
        let response =
            self.links.call(&self.rt, to, CallClass::Read, || Some(self.at), body.clone()).await?;
        assert!(response.body == body, "the response belongs to another call");
        Ok(response)
    }
}

/// Runs `test` against an echo server, and injects `fault` after one second.
fn run(test: impl AsyncFnOnce(Client) + 'static, fault: impl FnOnce(&Sim)) {
    let sim = Sim::new(SimConfig { seed: 1, faults: FaultPlan::none() });
    sim.node(CALLED).start(CoreId(0), |rt| async { drop(echo(rt).await) });
    sim.run_for(SECOND).expect("nothing fails");
    let (at, done) = (sim.node(CALLED).addr(PORT), Rc::new(Cell::new(false)));
    let finished = Rc::clone(&done);
    sim.node(CALLER).start(CoreId(0), |rt| async move {
        test(Client { rt, links: Links::new(7, RESPONSE_BYTES), at }).await;
        finished.set(true);
    });
    sim.run_for(SECOND).expect("nothing fails");
    fault(&sim);
    sim.run_until(|| done.get(), 100 * SECOND).expect("the test ends");
}

#[test]
fn slow_call_delays_no_other_and_keeps_its_link() {
    let test = async |client: Client| {
        let quick =
            timeout(&client.rt, 5 * SECOND, async { client.call(0, 300_000).await.is_ok() });
        let (slow, quick) = zip(client.call(60, 10), quick).await;
        assert_eq!((slow.is_ok(), quick), (true, Ok(true)));
    };
    run(test, |_| {});
}

#[test]
fn responses_wait_while_callers_hold_their_memory() {
    let test = async |client: Client| {
        let held = client.call(0, RESPONSE_BYTES).await.expect("a response");
        let mut next = std::pin::pin!(client.call(0, RESPONSE_BYTES));
        assert!(timeout(&client.rt, 10 * SECOND, &mut next).await.is_err());
        drop(held);
        next.await.expect("waiting for memory does not end the link");
    };
    run(test, |_| {});
}

#[test]
fn failure_is_detected_and_tells_sent_from_unsent_requests() {
    let faults: [fn(&Sim); 3] =
        [|sim| sim.kill(CALLED), |sim| sim.cut(CALLED, CALLER), |sim| sim.cut(CALLER, CALLED)];
    for fault in faults {
        let test = async |client: Client| {
            for was_sent in [true, false] {
                let failed = timeout(&client.rt, 9 * SECOND, client.call(60, 1)).await;
                assert_eq!(failed.expect("in time").expect_err("no response").was_sent, was_sent);
            }
        };
        run(test, fault);
    }
}

#[test]
fn handshake_needs_a_common_version_and_the_right_node() {
    let offer = |oldest: u32, newest: u32, node| {
        let mut bytes = handshake(7, node, CallClass::Commit);
        bytes.splice(4..12, [oldest, newest].into_iter().flat_map(u32::to_le_bytes));
        accept(&bytes, 7, CALLED)
    };
    assert_eq!(offer(VERSIONS.newest, 99, CALLED), Ok(CallClass::Commit));
    assert!(offer(98, 99, CALLED).is_err_and(|why| why.contains("versions 98 to 99")));
    assert!(offer(1, 99, CALLER).is_err_and(|why| why.contains("another cluster, node")));
}
