//! Tests that commands apply exactly once on the real state machine when calls and replies are lost.

use std::sync::Arc;

use namespace::{Answer, Command, Cred, NewKind, Query, Reply};
use types::{Errno, Ino, VolumeId};

use super::Session;
use crate::memory::{Fault, MemoryService};
use crate::{MetaService, OpenSessionError, SessionError};

const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// A service with one volume, and one node in its first incarnation.
async fn prepared() -> (Arc<MemoryService>, VolumeId) {
    let service = Arc::new(MemoryService::new());
    assert_eq!(service.run(Command::RegisterNode { node: 7, incarnation: 1 }), Reply::Done);
    let volume = service.create_volume("v", 1 << 30);
    (service, volume)
}

async fn open(
    service: &Arc<MemoryService>,
    volume: VolumeId,
    incarnation: u64,
) -> Result<Session, OpenSessionError> {
    Session::open(Arc::clone(service) as Arc<dyn MetaService>, volume, 7, incarnation).await
}

fn make(name: String) -> Command {
    let name = name.into_bytes();
    Command::Create { parent: Ino::ROOT, name, kind: NewKind::File, mode: 0o644, umask: 0, cred: ROOT }
}

async fn names(session: &Session) -> usize {
    let query =
        Query::ReadDir { volume: session.info().volume, ino: Ino::ROOT, after: 2, max: 9999, attrs: false };
    match session.read(query).await {
        Ok(Answer::Entries(entries)) => entries.len(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_repeated_create_is_answered_as_the_first() {
    let (service, volume) = prepared().await;
    let session = open(&service, volume, 1).await.expect("a session");
    for n in 0..100 {
        service.fail_next([Fault::LoseReply, Fault::LoseCall, Fault::LoseReply]);
        let reply = session.call(make(format!("f{n}"))).await;
        assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}: a second execution answers EEXIST");
    }
    assert_eq!(names(&session).await, 100);
    let reply = session.call(make("f1".into())).await;
    assert_eq!(reply, Ok(Reply::Failed(Errno::EEXIST)), "another command is no repeat");
}

#[tokio::test]
async fn a_mount_begins_once_and_reads_on_whatever_is_lost() {
    let (service, volume) = prepared().await;
    service.lose_reads(20);
    service.fail_next((0..20).map(|n| if n % 3 == 0 { Fault::LoseCall } else { Fault::LoseReply }));
    let session = open(&service, volume, 1).await.expect("a session, and not busy by its own first copy");
    service.lose_reads(20);
    assert_eq!(names(&session).await, 0);
    service.fail_next((0..20).map(|_| Fault::LoseReply));
    assert!(matches!(session.call(make("f".into())).await, Ok(Reply::Attr(_))));
    service.fail_next((0..3).map(|_| Fault::LoseReply));
    session.close().await.expect("closed");
    open(&service, volume, 1).await.expect("the volume is free");
}

#[tokio::test]
async fn a_session_ends_with_its_node_or_its_close() {
    let (service, volume) = prepared().await;
    let first = open(&service, volume, 1).await.expect("a session");
    assert_eq!(open(&service, volume, 1).await.err(), Some(OpenSessionError::Busy { node: 7 }));
    assert_eq!(open(&service, VolumeId(99), 1).await.err(), Some(OpenSessionError::NoVolume(VolumeId(99))));
    assert_eq!(first.settle(5).await, Ok(()));
    first.close().await.expect("closed");
    let second = open(&service, volume, 1).await.expect("the volume is free");
    assert_ne!(second.info().session, first.info().session);

    assert_eq!(service.run(Command::RegisterNode { node: 7, incarnation: 2 }), Reply::Done);
    assert_eq!(second.call(make("late".into())).await, Err(SessionError::Fenced));
    assert_eq!(second.settle(9).await, Err(SessionError::Fenced));
    assert_eq!(open(&service, volume, 1).await.err(), Some(OpenSessionError::OldIncarnation));
    let third = open(&service, volume, 2).await.expect("a session");
    assert_eq!(names(&third).await, 0);
    open(&service, volume, 3).await.expect("a start that restored metadata does not know registers itself");
}
