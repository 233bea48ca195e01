//! Deduplication of commands without a slot, of which copies may come late.
//!
//! A client waits for one at a time. So of each client its last one is enough: a copy of that is answered as the
//! first, and one of an earlier command is refused, since its client does not wait for it. They are known as long as
//! this process lives; copies come over connections to this process, and those end with it.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use meta_client::protocol::Ticket;
use meta_client::{CallError, MetaFuture};
use namespace::Reply;
use tokio::sync::Mutex;

use super::Caller;

/// Clients that are remembered. One that was silent while so many others sent commands has no copy on the way.
const CLIENTS_MAX: usize = 4096;

/// The last command of each client.
#[derive(Default)]
pub(super) struct LastCommands {
    clients: HashMap<(Caller, u64), Last>,
    /// Commands so far.
    count: u64,
}

struct Last {
    number: u64,
    /// When it was sent last, as `count`.
    at: u64,
    once: Arc<Once>,
}

/// A command that is called once, however many wait for its reply.
pub(super) struct Once(Mutex<Run>);

struct Run {
    /// It is under way; a caller that waits polls it.
    call: Option<MetaFuture<Reply>>,
    reply: Option<Reply>,
}

impl LastCommands {
    /// The command of this ticket, which `call` begins if it is new. `None` if its client has sent a later one.
    pub(super) fn find(
        &mut self,
        caller: &Caller,
        ticket: Ticket,
        call: impl FnOnce() -> MetaFuture<Reply>,
    ) -> Option<Arc<Once>> {
        self.count += 1;
        let (key, at) = ((*caller, ticket.client), self.count);
        if let Some(last) = self.clients.get_mut(&key) {
            match ticket.number.cmp(&last.number) {
                Ordering::Less => return None,
                Ordering::Equal => {
                    last.at = at;
                    return Some(Arc::clone(&last.once));
                }
                Ordering::Greater => {}
            }
        } else if self.clients.len() >= CLIENTS_MAX {
            let oldest = self.clients.iter().min_by_key(|(_, last)| last.at).map(|(key, _)| *key);
            oldest.map(|oldest| self.clients.remove(&oldest));
        }
        let once = Arc::new(Once(Mutex::new(Run { call: Some(call()), reply: None })));
        self.clients.insert(key, Last { number: ticket.number, at, once: Arc::clone(&once) });
        Some(once)
    }
}

impl Once {
    /// Its reply. After a call without one `again` is the next. Dropping it leaves the call to the next caller.
    pub(super) async fn reply(&self, again: impl FnOnce() -> MetaFuture<Reply>) -> Result<Reply, CallError> {
        let mut run = self.0.lock().await;
        if let Some(reply) = &run.reply {
            return Ok(reply.clone());
        }
        let reply = run.call.get_or_insert_with(again).as_mut().await;
        run.call = None;
        run.reply = reply.as_ref().ok().cloned();
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use meta_client::protocol::Ticket;
    use meta_client::{CallError, MetaFuture};
    use namespace::Reply;

    use super::{CLIENTS_MAX, LastCommands};
    use crate::{Caller, Role};

    const CALLER: Caller = Caller { role: Role::Client, node: 1 };

    #[tokio::test]
    async fn a_command_runs_once_and_none_after_a_later_one() {
        let (mut late, runs) = (LastCommands::default(), Cell::new(0));
        let run = || -> MetaFuture<Reply> {
            runs.set(runs.get() + 1);
            match runs.get() {
                2 => Box::pin(ready(Err(CallError::Stopped("it starts anew".into())))),
                run => Box::pin(ready(Ok(Reply::Left(run)))),
            }
        };
        let expected = [
            (1, Some(Ok(1))),
            (1, Some(Ok(1))),
            // Without a reply it is called again.
            (2, Some(Err(()))),
            (2, Some(Ok(3))),
            (1, None),
            (2, Some(Ok(3))),
            (7, Some(Ok(4))),
            (2, None),
        ];
        for (number, expected) in expected {
            let found = match late.find(&CALLER, Ticket { client: 5, number }, run) {
                Some(once) => Some(once.reply(run).await.map_err(|_| ())),
                None => None,
            };
            assert_eq!(found, expected.map(|reply| reply.map(Reply::Left)), "{number}");
        }
    }

    #[test]
    fn a_client_that_sends_is_remembered_and_makes_no_other_one_late() {
        let mut late = LastCommands::default();
        let call = || -> MetaFuture<Reply> { Box::pin(ready(Ok(Reply::Done))) };
        let other = Caller { node: 2, ..CALLER };
        let mut is_in_time =
            |caller, client, number| late.find(caller, Ticket { client, number }, call).is_some();
        assert!(is_in_time(&CALLER, 7, 5));
        assert!(is_in_time(&CALLER, 8, 1), "another client");
        assert!(is_in_time(&other, 7, 9) && is_in_time(&CALLER, 7, 5), "another node");
        for client in 100..100 + 3 * CLIENTS_MAX as u64 {
            assert!(is_in_time(&other, client, 9));
            if client.is_multiple_of(1000) {
                assert!(is_in_time(&CALLER, 7, 5));
            }
        }
        assert!(!is_in_time(&CALLER, 7, 4));
        assert_eq!(late.clients.len(), CLIENTS_MAX);
    }
}
