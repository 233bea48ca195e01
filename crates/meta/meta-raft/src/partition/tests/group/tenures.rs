//! A leader that loses its quorum for a while, and then serves again in the same term.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;

use super::{ADDRESSES, Machine, Wire, count, lazy, leader, put, simulate, until, write};
use crate::message::Request;
use crate::network::{PeerFuture, Peers, Unreachable};
use crate::partition::Unanswered;
use crate::runtime::Rt;

#[derive(Clone, Copy, Default)]
enum Passes {
    #[default]
    All,
    Nothing,
    /// The leader has its quorum, and nobody can replace it, but it cannot commit.
    Heartbeats,
}

#[derive(Clone, Default)]
struct Links(Wire, Arc<Mutex<Passes>>);

impl Peers for Links {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let passes = match *self.1.lock() {
            Passes::All => true,
            Passes::Nothing => false,
            Passes::Heartbeats => {
                matches!(Request::from_bytes(&request), Ok((_, Request::Append { entries, .. })) if entries.is_empty())
            }
        };
        match passes {
            true => self.0.call(address, request),
            false => Box::pin(std::future::ready(Err(Unreachable("the link is cut".into())))),
        }
    }
}

#[test]
fn a_tenure_begins_after_all_commands_of_the_last_one_and_that_never_resumes() {
    simulate(1, async {
        let (links, mut parts) = (Links::default(), Vec::new());
        let mut machines = [Machine::new(11, "a"), Machine::new(12, "b"), Machine::new(13, "c")];
        for machine in &mut machines {
            parts.push(machine.start_with(&links.0, Arc::new(links.clone()), &ADDRESSES, lazy()).await);
        }
        let all: Vec<_> = parts.iter().collect();
        write(&all, 7, 1).await;
        let (first, old) = leader(&all).await;
        let replica = all[first];

        *links.1.lock() = Passes::Nothing;
        // These take several entries, so some are in the log and the others are still queued.
        let calls: Vec<_> = (0..4_000).map(|_| replica.call_in(Some(old), put(8, 1), 12)).collect();
        until("stepped down", || replica.standing().borrow().leads.is_none()).await;
        *links.1.lock() = Passes::Heartbeats;
        Rt::sleep(Duration::from_secs(2)).await;
        let heard = replica.replicas().1.into_iter().filter_map(|member| member.silent);
        assert!(heard.filter(|silent| *silent < Duration::from_millis(500)).count() >= 2);
        assert_eq!(replica.standing().borrow().leads, None, "it serves while commands are in doubt");

        *links.1.lock() = Passes::All;
        let (second, new) = leader(&all).await;
        assert_eq!((second, new.term), (first, old.term), "there was an election");
        let (_, applied) = count(&replica.view(), 8).unwrap();
        let replies = futures_util::future::join_all(calls).await;
        assert_eq!(replies.iter().filter(|reply| reply.is_ok()).count() as u64, applied);
        assert!(0 < applied && applied < 4_000, "{applied} commands were applied");

        let late = replica.call_in(Some(old), put(8, 1), 12).await;
        assert!(matches!(late, Err(Unanswered::Deposed(_))), "{late:?}");
        assert!(!replica.confirm(old).await && replica.confirm(new).await);
        assert!(replica.call_in(Some(new), put(8, 1), 12).await.is_ok());
        assert_eq!(count(&replica.view(), 8).unwrap().1, applied + 1);
    });
}
