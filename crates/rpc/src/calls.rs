//! Calls in flight of one side: what is still to be sent, and which are sent again after a lost connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use request_id::RequestId;
use tokio::sync::oneshot;

use crate::message::{CallError, Message, Refused};

/// How a call ends.
pub(crate) type Answer = Result<Message, CallError>;

/// All calls without an answer, by their numbers.
#[derive(Default)]
pub(crate) struct Calls {
    last: u64,
    open: BTreeMap<u64, Call>,
    /// Those of `open` that this connection has not carried yet. The oldest goes first.
    unsent: BTreeSet<u64>,
    ended: bool,
}

struct Call {
    message: Arc<Message>,
    request_id: RequestId,
    /// It may be sent again.
    repeat: bool,
    /// Some connection has carried it, or a part of it.
    sent: bool,
    answer: oneshot::Sender<Answer>,
}

impl Calls {
    /// Takes a call in, to be sent.
    pub(crate) fn add(
        &mut self,
        message: Arc<Message>,
        request_id: RequestId,
        repeat: bool,
    ) -> Result<(u64, oneshot::Receiver<Answer>), CallError> {
        if self.ended {
            return Err(CallError::NotSent);
        }
        let (answer, later) = oneshot::channel();
        self.last += 1;
        self.open.insert(self.last, Call { message, request_id, repeat, sent: false, answer });
        self.unsent.insert(self.last);
        Ok((self.last, later))
    }

    /// The next one to send. It counts as sent from now on.
    pub(crate) fn next(&mut self) -> Option<(u64, RequestId, Arc<Message>)> {
        let number = self.unsent.pop_first()?;
        let call = self.open.get_mut(&number)?;
        call.sent = true;
        Some((number, call.request_id, call.message.clone()))
    }

    /// Ends a call by its answer. One without a waiting caller is dropped: it may have gone.
    pub(crate) fn answered(&mut self, number: u64, answer: Result<Message, Refused>) {
        self.end(number, answer.map_err(CallError::Refused));
    }

    /// The peer has not done it, and never will: it may be sent to another one.
    pub(crate) fn was_not_done(&mut self, number: u64) {
        if let Some(call) = self.open.get_mut(&number) {
            call.sent = false;
        }
    }

    /// Its caller waits no more.
    pub(crate) fn forget(&mut self, number: u64) {
        self.open.remove(&number);
        self.unsent.remove(&number);
    }

    /// What was sent is sent again over the next connection, or lost.
    pub(crate) fn connection_lost(&mut self) {
        for number in self.once(true) {
            self.end(number, Err(CallError::Lost));
        }
        self.unsent = self.open.keys().copied().collect();
    }

    /// There is no connection now: calls that are sent at most once end.
    pub(crate) fn unreachable(&mut self) {
        for number in self.once(false) {
            self.end(number, Err(CallError::NotSent));
        }
    }

    /// There will be no connection any more.
    pub(crate) fn end_all(&mut self) {
        self.ended = true;
        self.unsent.clear();
        for call in std::mem::take(&mut self.open).into_values() {
            let why = if call.sent { CallError::Lost } else { CallError::NotSent };
            let _ = call.answer.send(Err(why));
        }
    }

    /// The calls that may be sent once, and were or were not.
    fn once(&self, sent: bool) -> Vec<u64> {
        let once = self.open.iter().filter(|(_, call)| !call.repeat && call.sent == sent);
        once.map(|(number, _)| *number).collect()
    }

    fn end(&mut self, number: u64, answer: Answer) {
        self.unsent.remove(&number);
        if let Some(call) = self.open.remove(&number) {
            let _ = call.answer.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use request_id::RequestId;

    use super::Calls;
    use crate::message::{CallError, Message};

    fn message() -> Arc<Message> {
        Arc::new(Message::default())
    }

    #[test]
    fn a_lost_connection_repeats_or_tells() {
        let mut calls = Calls::default();
        let (again, mut again_later) = calls.add(message(), RequestId::generate(), true).unwrap();
        let (_, mut once_later) = calls.add(message(), RequestId::generate(), false).unwrap();
        assert_eq!(calls.next().map(|(number, ..)| number), Some(again));
        assert!(calls.next().is_some() && calls.next().is_none());
        let (waits, mut waits_later) = calls.add(message(), RequestId::generate(), false).unwrap();
        calls.connection_lost();
        assert_eq!(once_later.try_recv().unwrap().unwrap_err(), CallError::Lost);
        assert_eq!(calls.next().map(|(number, ..)| number), Some(again), "the oldest goes first");
        assert_eq!(calls.next().map(|(number, ..)| number), Some(waits), "it was not sent before");
        calls.answered(again, Ok(Message::default()));
        assert!(again_later.try_recv().unwrap().is_ok());
        assert!(waits_later.try_recv().is_err(), "it waits for its answer");
    }

    #[test]
    fn a_call_that_may_be_sent_once_fails_without_a_connection() {
        let mut calls = Calls::default();
        let (_, mut once) = calls.add(message(), RequestId::generate(), false).unwrap();
        let (_, mut again) = calls.add(message(), RequestId::generate(), true).unwrap();
        calls.unreachable();
        assert_eq!(once.try_recv().unwrap().unwrap_err(), CallError::NotSent);
        assert!(again.try_recv().is_err(), "it waits for a connection");
        calls.next();
        calls.connection_lost();
        calls.end_all();
        assert_eq!(again.try_recv().unwrap().unwrap_err(), CallError::Lost, "a connection had carried it");
        assert_eq!(calls.add(message(), RequestId::generate(), true).unwrap_err(), CallError::NotSent);
    }

    #[test]
    fn nothing_is_left_of_what_is_forgotten() {
        let mut calls = Calls::default();
        for _ in 0..100 {
            let (number, _later) = calls.add(message(), RequestId::generate(), true).unwrap();
            calls.forget(number);
        }
        assert!(calls.open.is_empty() && calls.unsent.is_empty());
        calls.answered(1, Ok(Message::default()));
    }
}
