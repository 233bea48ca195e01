//! The data that a process sends to the leader with its periodic calls: its statistics, and its replies to the leader's
//! requests.
//!
//! Clients accept no calls, so a request arrives in the response to the long poll for the map, and the reply travels
//! with a later poll. Agents use their heartbeats in the same way.

use std::time::SystemTime;

use parking_lot::Mutex;
use prost::Message;
use status::members::MemberStats;
use tokio::sync::watch;

/// A request of the leader, or the reply to it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Numbered {
    /// Drawn at random for each request; never 0.
    #[prost(fixed64, tag = "1")]
    pub number: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub body: Vec<u8>,
}

/// A part of the long poll for the map, or of a heartbeat.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UplinkCall {
    /// `MemberStats` as JSON, or nothing.
    #[prost(bytes = "vec", tag = "1")]
    pub stats: Vec<u8>,
    /// The number of the last request that has arrived.
    #[prost(fixed64, tag = "2")]
    pub received: u64,
    #[prost(message, optional, tag = "3")]
    pub reply: Option<Numbered>,
}

/// The part of the answer that is for one client. It is appended to the map, which is the same for all.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UplinkDone {
    #[prost(message, optional, tag = "20")]
    pub request: Option<Numbered>,
}

/// What waits for the next periodic call of a process.
#[derive(Default)]
pub struct Uplink {
    stats: Mutex<Option<MemberStats>>,
    /// The leader has one request open at a time, so a new one replaces one that has not begun.
    request: watch::Sender<Numbered>,
    reply: Mutex<Option<Numbered>>,
}

impl Uplink {
    /// Sends these figures with the next call.
    pub fn report(&self, stats: MemberStats) {
        *self.stats.lock() = Some(stats);
    }

    /// Handles the leader's requests in order, each at most once. Never returns.
    pub async fn serve<F: Future<Output = Vec<u8>>>(&self, handle: impl Fn(Vec<u8>) -> F) {
        let (mut requests, mut handled) = (self.request.subscribe(), 0);
        loop {
            let next =
                requests.wait_for(|request| request.number != handled).await.map(|request| request.clone());
            let Numbered { number, body } = next.expect("the sender is part of self");
            let reply = Numbered { number, body: handle(body).await };
            *self.reply.lock() = Some(reply);
            handled = number;
        }
    }

    /// Takes everything that waits. The call must be repeated until it is answered.
    pub(crate) fn take_call(&self) -> UplinkCall {
        let (stats, reply) = (self.stats.lock().take(), self.reply.lock().take());
        UplinkCall {
            stats: stats.map(stamped).unwrap_or_default(),
            received: self.request.borrow().number,
            reply,
        }
    }

    /// Accepts the request in the answer to a periodic call, if it has one.
    pub(crate) fn note(&self, answer: &[u8]) {
        if let Ok(UplinkDone { request: Some(request) }) = UplinkDone::decode(answer) {
            self.request.send_replace(request);
        }
    }
}

/// Milliseconds since 1970.
pub(crate) fn time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Encodes figures that are sent now.
pub(crate) fn stamped(stats: MemberStats) -> Vec<u8> {
    serde_json::to_vec(&MemberStats { time_ms: time_ms(), ..stats }).expect("figures serialize to JSON")
}

#[cfg(test)]
mod tests {
    use super::{Message, Numbered, UplinkDone};
    use crate::messages::MapDone;

    #[test]
    fn a_request_and_the_map_before_it_do_not_disturb_each_other() {
        let map = MapDone { intents: true, extended_intents: true, ..MapDone::default() };
        let uplink = UplinkDone { request: Some(Numbered { number: 1, body: vec![2] }) };
        let answer = [map.encode_to_vec(), uplink.encode_to_vec()].concat();
        assert_eq!((MapDone::decode(&answer[..]), UplinkDone::decode(&answer[..])), (Ok(map), Ok(uplink)));
    }
}
