//! Clients on two nodes that want the same lock.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::future::join_all;
use meta_client::memory::MemoryService;
use meta_client::protocol::{Request, Response};
use namespace::{
    Answer, Command, Lock, LockKind, LockOwner, LockRange, Reply, SessionInfo, granted_requests, granted_to,
};
use types::Ino;

use super::{MetaRpcService, OPERATOR, ask, client, free, reply, slotted, volume};

const OWNER: LockOwner = LockOwner { kind: LockKind::Flock, id: 1 };

fn lock(request: u64) -> Command {
    let lock = Lock { owner: OWNER, handle: 1, pid: 1, range: LockRange::whole(true) };
    Command::Lock { ino: Ino::ROOT, lock, request, waits: request != 0 }
}

/// A volume that two nodes have, the first with a lock for which the second one waits.
async fn waiting() -> (MetaRpcService, [SessionInfo; 2]) {
    let served = MetaRpcService::new(Arc::new(MemoryService::new()), || None);
    let made = free(&served, OPERATOR, volume("v")).await;
    let Response::Reply { reply: Reply::Volume(volume), .. } = made else { panic!("{made:?}") };
    let mut sessions = Vec::new();
    for node in [1, 2] {
        let register = Command::RegisterNode { node, incarnation: 1 };
        assert_eq!(free(&served, client(node), register).await, reply(Reply::Done));
        let session = types::SessionId(node);
        let open = Command::OpenShared { volume, node, incarnation: 1, session, nonce: 5 };
        match free(&served, client(node), open).await {
            Response::Reply { reply: Reply::Session(info), .. } => sessions.push(info),
            other => panic!("{other:?}"),
        }
    }
    let [one, two] = sessions.try_into().expect("two");
    assert_eq!(ask(&served, client(1), slotted(one, 1, lock(0))).await, reply(Reply::Done));
    assert_eq!(ask(&served, client(2), slotted(two, 1, lock(7))).await, reply(Reply::Blocked));
    (served, [one, two])
}

async fn granted(served: &MetaRpcService, node: u64, session: &SessionInfo) -> Vec<u64> {
    match ask(served, client(node), Request::Read(granted_to(session))).await {
        Response::Answer(Answer::Rows(rows)) => granted_requests(&rows),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_poll_is_answered_when_the_lock_is_given_up() {
    let (served, [one, two]) = waiting().await;
    let give_up = async {
        while served.0.polls.waiting().is_empty() {
            tokio::task::yield_now().await;
        }
        let unlock = Command::Unlock { ino: Ino::ROOT, owner: OWNER, start: 0, last: u64::MAX };
        ask(&served, client(1), slotted(one, 2, unlock)).await
    };
    // A poll ends without a lock if the other call takes long.
    let polls = async {
        loop {
            let told = granted(&served, 2, &two).await;
            if !told.is_empty() {
                return told;
            }
        }
    };
    let (told, given_up) = tokio::join!(polls, give_up);
    assert_eq!((told, given_up), (vec![7], reply(Reply::Done)));
}

#[tokio::test]
async fn polls_end_without_a_lock_too_and_so_many_of_a_node_wait_at_once() {
    let (served, [_, two]) = waiting().await;
    let ended = Cell::new(0);
    let polls = (0..100).map(|_| async {
        assert_eq!(granted(&served, 2, &two).await, [0; 0]);
        ended.set(ended.get() + 1);
    });
    let most = async {
        let mut most = 0;
        while ended.get() < 100 {
            most = most.max(served.0.polls.waiting().get(&2).copied().unwrap_or(0));
            tokio::task::yield_now().await;
        }
        most
    };
    assert_eq!(tokio::join!(join_all(polls), most).1, 64);
    assert!(served.0.polls.waiting().is_empty());
}
