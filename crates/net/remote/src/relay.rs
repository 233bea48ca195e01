//! The leader's requests to clients and agents, which travel with the answers to their long polls and heartbeats.
//!
//! A client runs each request once, however often it arrives. After a failover of the engine or a change of leader the same
//! request can arrive as a new one, so requests must be idempotent.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::sync::watch;

use crate::uplink::{Numbered, UplinkCall};

struct Open {
    request: Numbered,
    reply: Option<Vec<u8>>,
}

impl Open {
    fn lacked_by(&self, call: &UplinkCall) -> Option<Numbered> {
        (self.request.number != call.received).then(|| self.request.clone())
    }
}

/// The open request of each node. A node gets one at a time.
#[derive(Default)]
pub struct Relay {
    open: watch::Sender<HashMap<String, Open>>,
}

/// Withdraws a node's request, also if its caller gives up.
struct Withdraw<'a>(&'a Relay, &'a str);

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        self.0.open.send_modify(|open| drop(open.remove(self.1)));
    }
}

impl Relay {
    /// Sends a request to the process on `node`. `None` if no reply came in time; the request may still take effect then.
    pub async fn ask(&self, node: &str, body: Vec<u8>, patience: Duration) -> Option<Vec<u8>> {
        // The hasher's keys are random.
        let request = Numbered { number: RandomState::new().hash_one(node) | 1, body };
        let take_turn = |open: &mut HashMap<String, Open>| {
            open.entry(node.to_owned())
                .or_insert_with(|| Open { request: request.clone(), reply: None })
                .request
                == request
        };
        let asking = async {
            while !self.open.send_if_modified(take_turn) {
                self.until(node, |open| open.is_none().then_some(())).await;
            }
            let _withdraw = Withdraw(self, node);
            self.until(node, |open| open?.reply.clone()).await
        };
        tokio::time::timeout(patience, asking).await.ok()
    }

    /// Accepts the reply in a poll of `node`, if it is the awaited one.
    pub(crate) fn note(&self, node: &str, call: &UplinkCall) {
        self.open.send_if_modified(|open| match (open.get_mut(node), &call.reply) {
            (Some(open), Some(reply)) if open.request.number == reply.number => {
                open.reply = Some(reply.body.clone());
                true
            }
            _ => false,
        });
    }

    /// Waits for a request that the sender of this poll lacks. Cancel safe.
    pub(crate) async fn next(&self, node: &str, call: Option<&UplinkCall>) -> Numbered {
        self.until(node, |open| open?.lacked_by(call?)).await
    }

    /// The request that the sender of this call lacks, if there is one now.
    pub(crate) fn pending(&self, node: &str, call: &UplinkCall) -> Option<Numbered> {
        self.open.borrow().get(node)?.lacked_by(call)
    }

    async fn until<T>(&self, node: &str, find: impl Fn(Option<&Open>) -> Option<T>) -> T {
        let mut open = self.open.subscribe();
        loop {
            let found = find(open.borrow_and_update().get(node));
            match found {
                Some(found) => return found,
                None => open.changed().await.expect("the sender is part of self"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use prost::Message as _;

    use super::Relay;
    use crate::Uplink;
    use crate::uplink::{Numbered, UplinkCall, UplinkDone};

    #[tokio::test]
    async fn a_request_that_arrives_again_runs_once_and_only_its_node_can_reply() {
        let (relay, uplink, runs) = (Relay::default(), Uplink::default(), Cell::new(0));
        let polls = async {
            let request = relay.next("a", Some(&uplink.take_call())).await;
            let forged = Numbered { body: b"forged".to_vec(), ..request.clone() };
            relay.note("b", &UplinkCall { reply: Some(forged), ..UplinkCall::default() });
            for _ in 0..10 {
                uplink.note(&UplinkDone { request: Some(request.clone()) }.encode_to_vec());
                tokio::task::yield_now().await;
            }
            relay.note("a", &uplink.take_call());
            std::future::pending::<()>().await;
        };
        let echo = |body| {
            runs.set(runs.get() + 1);
            std::future::ready(body)
        };
        tokio::select! {
            reply = relay.ask("a", b"request".to_vec(), Duration::from_secs(60)) => {
                assert_eq!((reply, runs.get()), (Some(b"request".to_vec()), 1));
            }
            () = polls => unreachable!(),
            () = uplink.serve(echo) => unreachable!(),
        }
        assert_eq!(relay.ask("a", Vec::new(), Duration::ZERO).await, None);
        assert!(relay.open.borrow().is_empty(), "a request that timed out is withdrawn");
    }
}
