//! A client's calls in flight: which are still unsent, and which are resent after a lost connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use request_id::RequestId;
use tokio::sync::oneshot;

use crate::lane::Load;
use crate::message::{CallError, Message, Refused, RetryPolicy};
use crate::share::Admitted;
use crate::transports::Transport;

/// How a call ends.
pub(crate) type Answer = Result<Message, CallError>;

/// All calls without an answer, by their numbers.
#[derive(Default)]
pub(crate) struct Calls {
    last: u64,
    open: BTreeMap<u64, Call>,
    /// The calls in `open` not yet sent on this connection, for each transport. The oldest is sent first.
    unsent: [BTreeSet<u64>; 2],
    /// Calls of a [`Share`](crate::Share) that the peer is still working on, although their callers have gone.
    abandoned: BTreeMap<u64, (Transport, Charge)>,
    has_rdma: bool,
    ended: bool,
}

/// What a call counts against while it is in flight.
#[derive(Default)]
pub(crate) struct Charge {
    pub _load: Option<Load>,
    pub admitted: Option<Arc<Admitted>>,
}

struct Call {
    message: Arc<Message>,
    request_id: RequestId,
    repeat: RetryPolicy,
    /// The transport that the call was or will be sent on.
    transport: Transport,
    /// Whether any part of the call was ever sent.
    sent: bool,
    answer: oneshot::Sender<Answer>,
    charge: Charge,
}

impl Calls {
    /// Queues a call for sending.
    pub(crate) fn add(
        &mut self,
        message: Arc<Message>,
        request_id: RequestId,
        repeat: RetryPolicy,
        charge: Charge,
    ) -> Result<(u64, Transport, oneshot::Receiver<Answer>), CallError> {
        if self.ended {
            return Err(CallError::NotSent);
        }
        let (answer, later) = oneshot::channel();
        self.last += 1;
        let transport =
            if self.has_rdma && repeat.survives_loss() { Transport::Rdma } else { Transport::Tcp };
        self.open
            .insert(self.last, Call { message, request_id, repeat, transport, sent: false, answer, charge });
        self.unsent[transport as usize].insert(self.last);
        Ok((self.last, transport, later))
    }

    /// Returns the next call to send, and marks it as sent.
    pub(crate) fn next(&mut self, transport: Transport) -> Option<(u64, RequestId, Arc<Message>)> {
        let number = self.unsent[transport as usize].pop_first()?;
        let call = self.open.get_mut(&number)?;
        call.sent = true;
        Some((number, call.request_id, call.message.clone()))
    }

    /// The number of calls that wait for an answer.
    pub(crate) fn in_flight(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn has_rdma(&self) -> bool {
        self.has_rdma
    }

    /// The number of the last call, unless a call is in flight.
    pub(crate) fn idle_after(&self) -> Option<u64> {
        self.open.is_empty().then_some(self.last)
    }

    /// Whether a call is waiting for its answer, and would have used RDMA.
    pub(crate) fn allows_rdma(&self, number: u64) -> bool {
        self.open.get(&number).is_some_and(|call| call.repeat.survives_loss())
    }

    /// New calls use RDMA if they may.
    pub(crate) fn rdma_connected(&mut self) {
        self.has_rdma = true;
    }

    /// The calls that used RDMA are sent again over TCP.
    pub(crate) fn rdma_lost(&mut self) {
        self.has_rdma = false;
        self.unsent[Transport::Rdma as usize].clear();
        self.abandoned.retain(|_, (transport, _)| *transport == Transport::Tcp);
        for (number, call) in self.open.iter_mut().filter(|(_, call)| call.transport == Transport::Rdma) {
            call.transport = Transport::Tcp;
            self.unsent[Transport::Tcp as usize].insert(*number);
        }
    }

    /// Completes a call with its response. The response is discarded if the caller no longer waits.
    pub(crate) fn answered(&mut self, number: u64, answer: Result<Message, Refused>) {
        self.abandoned.remove(&number);
        self.end(number, answer.map_err(CallError::Refused));
    }

    /// Records that the peer has not executed the call and never will, so it may be sent to another peer.
    pub(crate) fn was_not_done(&mut self, number: u64) {
        if let Some(call) = self.open.get_mut(&number) {
            call.sent = false;
        }
    }

    /// Removes a call whose caller no longer waits.
    pub(crate) fn forget(&mut self, number: u64) {
        let is_unsent = self.unsent.iter().any(|unsent| unsent.contains(&number));
        if let Some(call) = self.remove(number).filter(|call| !is_unsent && call.charge.admitted.is_some()) {
            self.abandoned.insert(number, (call.transport, call.charge));
        }
    }

    /// Handles a lost connection: each sent call is queued again or fails, according to its retry policy.
    pub(crate) fn connection_lost(&mut self) {
        for number in self.once(true) {
            self.end(number, Err(CallError::Lost));
        }
        self.rdma_lost();
        self.abandoned.clear();
        self.unsent[Transport::Tcp as usize] = self.open.keys().copied().collect();
    }

    /// Fails the unsent at-most-once calls, because the peer is unreachable.
    pub(crate) fn unreachable(&mut self) {
        for number in self.once(false) {
            self.end(number, Err(CallError::NotSent));
        }
    }

    /// Fails all calls, because the lane is closed for good.
    pub(crate) fn end_all(&mut self) {
        self.ended = true;
        self.unsent = Default::default();
        self.abandoned.clear();
        for call in std::mem::take(&mut self.open).into_values() {
            let why = if call.sent { CallError::Lost } else { CallError::NotSent };
            let _ = call.answer.send(Err(why));
        }
    }

    /// The at-most-once calls whose sent flag equals `sent`.
    fn once(&self, sent: bool) -> Vec<u64> {
        let once = self.open.iter().filter(|(_, call)| call.repeat == RetryPolicy::Once && call.sent == sent);
        once.map(|(number, _)| *number).collect()
    }

    fn remove(&mut self, number: u64) -> Option<Call> {
        let call = self.open.remove(&number)?;
        self.unsent[call.transport as usize].remove(&number);
        Some(call)
    }

    fn end(&mut self, number: u64, answer: Answer) {
        if let Some(call) = self.remove(number) {
            let _ = call.answer.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use request_id::RequestId;

    use super::{Calls, Charge};
    use crate::message::RetryPolicy::{Once, UntilAnswered, WhileHeard, Within};
    use crate::message::{CallError, Message};
    use crate::transports::Transport::{Rdma, Tcp};

    fn message() -> Arc<Message> {
        Arc::new(Message::default())
    }

    #[test]
    fn a_lost_connection_repeats_or_tells() {
        let mut calls = Calls::default();
        let (again, _, mut again_later) =
            calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
        let (.., mut once_later) =
            calls.add(message(), RequestId::generate(), Once, Charge::default()).unwrap();
        assert_eq!(calls.next(Tcp).map(|(number, ..)| number), Some(again));
        assert!(calls.next(Tcp).is_some() && calls.next(Tcp).is_none());
        let (waits, _, mut waits_later) =
            calls.add(message(), RequestId::generate(), Once, Charge::default()).unwrap();
        calls.connection_lost();
        assert_eq!(once_later.try_recv().unwrap().unwrap_err(), CallError::Lost);
        assert_eq!(calls.next(Tcp).map(|(number, ..)| number), Some(again), "the oldest goes first");
        assert_eq!(calls.next(Tcp).map(|(number, ..)| number), Some(waits), "it was not sent before");
        calls.answered(again, Ok(Message::default()));
        assert!(again_later.try_recv().unwrap().is_ok());
        assert!(waits_later.try_recv().is_err(), "it waits for its answer");
    }

    #[test]
    fn a_call_that_may_be_sent_once_fails_without_a_connection() {
        let mut calls = Calls::default();
        let (.., mut once) = calls.add(message(), RequestId::generate(), Once, Charge::default()).unwrap();
        let (.., mut again) =
            calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
        calls.unreachable();
        assert_eq!(once.try_recv().unwrap().unwrap_err(), CallError::NotSent);
        assert!(again.try_recv().is_err(), "it waits for a connection");
        calls.next(Tcp);
        calls.connection_lost();
        calls.end_all();
        assert_eq!(again.try_recv().unwrap().unwrap_err(), CallError::Lost, "a connection had carried it");
        assert_eq!(
            calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap_err(),
            CallError::NotSent
        );
    }

    #[test]
    fn only_calls_that_survive_a_fallback_use_rdma_and_only_those_are_sent_again() {
        let (mut calls, span) = (Calls::default(), std::time::Duration::MAX);
        let sent = |calls: &mut Calls, transport| -> Vec<u64> {
            std::iter::from_fn(|| calls.next(transport).map(|(number, ..)| number)).collect()
        };
        calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
        calls.rdma_connected();
        for repeat in [UntilAnswered, Once, WhileHeard(span), Within(span)] {
            calls.add(message(), RequestId::generate(), repeat, Charge::default()).unwrap();
        }
        assert_eq!((sent(&mut calls, Tcp), sent(&mut calls, Rdma)), (vec![1, 3, 5], vec![2, 4]));
        calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
        calls.rdma_lost();
        assert_eq!((sent(&mut calls, Tcp), sent(&mut calls, Rdma)), (vec![2, 4, 6], vec![]));
        calls.rdma_connected();
        calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
        calls.connection_lost();
        assert_eq!((sent(&mut calls, Tcp), sent(&mut calls, Rdma)), (vec![1, 2, 4, 5, 6, 7], vec![]));
    }

    #[test]
    fn nothing_is_left_of_what_is_forgotten() {
        let mut calls = Calls::default();
        for _ in 0..100 {
            let (number, _, _later) =
                calls.add(message(), RequestId::generate(), UntilAnswered, Charge::default()).unwrap();
            calls.forget(number);
        }
        assert!(calls.open.is_empty() && calls.unsent.iter().all(|unsent| unsent.is_empty()));
        calls.answered(1, Ok(Message::default()));
    }
}
