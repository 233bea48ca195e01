//! One of several processes serves, and a link finds it.

use std::net::SocketAddr;
use std::sync::Arc;

use identity::{Name, Role};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::faults::relay;
use super::{Cluster, PATIENCE};
use crate::{BoxFuture, Limits, Link, Message, Refused, RefusedCode, RetryPolicy, Serve, serve};

/// A replica that responds with its port while it is the leader, and redirects to the leader otherwise.
struct One {
    port: u16,
    serving: Arc<Mutex<Option<SocketAddr>>>,
}

impl Serve for One {
    fn call(&self, _: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let serving = *self.serving.lock();
        let answer = match serving {
            Some(at) if at.port() == self.port => {
                Ok(Message { head: self.port.to_le_bytes().to_vec(), ..call })
            }
            other => {
                let why = other.map(|at| at.to_string()).unwrap_or_default();
                Err(Refused { code: RefusedCode::Elsewhere, why })
            }
        };
        Box::pin(std::future::ready(answer))
    }
}

#[tokio::test]
async fn a_link_among_several_follows_the_one_that_serves() {
    let (cluster, serving) = (Cluster::new(), Arc::new(Mutex::new(None)));
    let (mut all, mut tasks) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let one = Arc::new(One { port: at.port(), serving: Arc::clone(&serving) });
        let who = cluster.credentials(Role::Agent);
        tasks.push(tokio::spawn(serve(listener, who, Limits::default(), one)));
        all.push(at);
    }
    // The link has the addresses of two of them; the third one is found by their answers.
    let (_tell, among) = watch::channel(all[..2].to_vec());
    let link = Link::among(among, Role::Agent, cluster.credentials(Role::Client), Limits::default());
    let mut waiting = link.call(Message::default(), RetryPolicy::UntilAnswered);
    let is_over = tokio::time::timeout(std::time::Duration::from_millis(100), &mut waiting).await;
    assert!(is_over.is_err(), "no process serves yet");
    *serving.lock() = Some(all[1]);
    let answered = |answer: Message| u16::from_le_bytes(answer.head.try_into().unwrap());
    let answer = tokio::time::timeout(PATIENCE, waiting).await.unwrap().unwrap();
    assert_eq!(answered(answer), all[1].port());
    for next in [2, 0, 1] {
        *serving.lock() = Some(all[next]);
        let answer =
            tokio::time::timeout(PATIENCE, link.call(Message::default(), RetryPolicy::UntilAnswered));
        assert_eq!(answered(answer.await.unwrap().unwrap()), all[next].port());
    }
    // The leader dies without notice, and another replica takes over.
    tasks[1].abort();
    *serving.lock() = Some(all[0]);
    let answer = tokio::time::timeout(PATIENCE, link.call(Message::default(), RetryPolicy::UntilAnswered));
    assert_eq!(answered(answer.await.unwrap().unwrap()), all[0].port());
}

#[tokio::test]
async fn a_frozen_one_is_left_long_before_others_would_give_it_up() {
    let (cluster, serving) = (Cluster::new(), Arc::new(Mutex::new(None)));
    let (mut all, mut tasks) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let one = Arc::new(One { port: at.port(), serving: Arc::clone(&serving) });
        let who = cluster.credentials(Role::Agent);
        tasks.push(tokio::spawn(serve(listener, who, Limits::default(), one)));
        all.push(at);
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_tell, among) = watch::channel(vec![listener.local_addr().unwrap(), all[1]]);
    let (freeze, frozen) = watch::channel(false);
    let relay = tokio::spawn(relay(listener, all[0], frozen));
    *serving.lock() = Some(all[0]);
    let link = Link::among(among, Role::Agent, cluster.credentials(Role::Client), Limits::default());
    let call = || tokio::time::timeout(PATIENCE, link.call(Message::default(), RetryPolicy::UntilAnswered));
    call().await.unwrap().unwrap();
    freeze.send_replace(true);
    let began = std::time::Instant::now();
    *serving.lock() = Some(all[1]);
    call().await.unwrap().unwrap();
    assert!(began.elapsed() < Limits::default().silence * 4 / 5, "it took {:?}", began.elapsed());
    relay.abort();
}
