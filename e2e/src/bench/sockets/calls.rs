//! The same traffic as calls of the crate `rpc`, with TLS and framing, to a server that does nothing.

use std::sync::Arc;
use std::time::Duration;

use device::IoBuf;
use identity::{Authority, Credentials, Name, Role};
use rpc::{BoxFuture, Limits, Link, Message, Refused, RetryPolicy, Serve};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{ANSWER_BYTES, Times, Traffic, timed};
use crate::harness::scratch;

struct Answers;

impl Serve for Answers {
    fn call(&self, _: &Arc<Name>, _: Message) -> BoxFuture<Result<Message, Refused>> {
        Box::pin(std::future::ready(Ok(Message { head: vec![1; ANSWER_BYTES], ..Message::default() })))
    }
}

pub(super) fn measure(traffic: Traffic) -> anyhow::Result<Times> {
    let (authority, dir) = (Authority::new(Default::default())?, scratch::empty("sockets")?);
    let name = Name { cluster: authority.cluster(), role: Role::Agent, node: "bench".into() };
    authority.issue(&name, Duration::from_secs(3600))?.save(&dir)?;
    let who = Credentials::load(&dir)?;
    let server = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let (listener, at) = server.block_on(async { daemon::startup::listen(([127, 0, 0, 1], 0).into()) })?;
    server.spawn(rpc::serve(listener, Arc::clone(&who), Limits::default(), Arc::new(Answers)));
    let client = Builder::new_current_thread().enable_all().build()?;
    let request = IoBuf::zeroed(traffic.request_bytes.next_multiple_of(4096));
    let call = move || match traffic.request_bytes {
        bytes @ ..4096 => Message { head: vec![1; bytes], ..Message::default() },
        _ => Message { bulk: vec![request.clone()], ..Message::default() },
    };
    let mut links = Vec::new();
    for _ in 0..traffic.connections {
        links.push(client.block_on(async {
            let link =
                Link::new(watch::channel(Some(at)).1, Role::Agent, Arc::clone(&who), Limits::default());
            link.call(call(), RetryPolicy::Once).await.map(|_| link)
        })?);
    }
    let calling = async {
        let mut tasks = JoinSet::new();
        for link in &links {
            let (link, call) = (Arc::clone(link), call.clone());
            tasks.spawn(async move {
                for _ in 0..traffic.calls {
                    link.call(call(), RetryPolicy::Once).await?;
                }
                anyhow::Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    };
    let times = timed(traffic, || client.block_on(calling));
    scratch::remove(&dir)?;
    times
}
