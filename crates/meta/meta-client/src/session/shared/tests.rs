//! Tests several sessions of one volume against the real state machine.

use std::sync::Arc;

use namespace::{Answer, Command, Cred, Envelope, NewKind, Query, Reply};
use types::{Errno, Ino, VolumeId};

use super::SharedSession;
use crate::memory::{Fault, MemoryService};
use crate::{MetaService, OpenSessionError, Session, SessionError};

const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// A service with one volume, and one node in its first incarnation.
async fn prepared() -> (Arc<MemoryService>, VolumeId) {
    let service = Arc::new(MemoryService::new());
    let (name, hash_key) = (b"v".to_vec(), [1; 16]);
    let volume = Command::CreateVolume { name, limit: 1 << 30, hash_key, mode: 0o755, cred: ROOT };
    let Reply::Volume(volume) = order(&service, volume).await else { panic!("no volume") };
    assert_eq!(order(&service, Command::RegisterNode { node: 7, incarnation: 1 }).await, Reply::Done);
    (service, volume)
}

async fn order(service: &MemoryService, command: Command) -> Reply {
    service.call(Envelope { slot: None, command }).await.expect("a reply")
}

async fn open(service: &Arc<MemoryService>, volume: VolumeId) -> SharedSession {
    let service = Arc::clone(service) as Arc<dyn MetaService>;
    SharedSession::open(service, volume, 7, 1).await.expect("a session")
}

/// Resumes a session as a new process would after the old process has died.
async fn taken_over(service: &Arc<MemoryService>, old: SharedSession) -> SharedSession {
    let info = old.session().info();
    let service = Arc::clone(service) as Arc<dyn MetaService>;
    SharedSession::resume(service, info.volume, info.session).await.expect("it goes on")
}

fn make(name: &str) -> Command {
    let name = name.as_bytes().to_vec();
    Command::Create { parent: Ino::ROOT, name, kind: NewKind::File, mode: 0o644, umask: 0, cred: ROOT }
}

async fn names(session: &SharedSession) -> usize {
    let volume = session.session().info().volume;
    let query = Query::ReadDir { volume, ino: Ino::ROOT, after: 2, max: 9999, attrs: false };
    match session.session().read(query).await {
        Ok(Answer::Entries(entries)) => entries.len(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn several_have_a_volume_and_see_what_each_does() {
    let (service, volume) = prepared().await;
    service.fail_next([Fault::LoseReply, Fault::LoseCall, Fault::LoseReply]);
    let (one, other) = (open(&service, volume).await, open(&service, volume).await);
    assert!(matches!(one.call_for(2, make("a")).await, Ok(Reply::Attr(_))));
    assert_eq!(other.call_for(2, make("a")).await, Ok(Reply::Failed(Errno::EEXIST)));
    assert_eq!(names(&other).await, 1);
    let alone = Session::open(Arc::clone(&service) as Arc<dyn MetaService>, volume, 7, 1).await;
    assert_eq!(alone.err(), Some(OpenSessionError::Busy { node: 7 }));
    one.answered(2);
    for session in [one, other] {
        session.session().close().await.expect("closed: no slot is taken");
    }
}

#[tokio::test]
async fn a_request_runs_once_in_whichever_process() {
    let (service, volume) = prepared().await;
    let first = open(&service, volume).await;
    let made = first.call_for(4, make("a")).await.expect("a reply");
    assert!(matches!(first.call_for(6, make("b")).await, Ok(Reply::Attr(_))));
    assert_eq!(first.call_for(8, make("a")).await, Ok(Reply::Failed(Errno::EEXIST)));
    first.answered(6);
    // The next request reuses the freed slot.
    assert!(matches!(first.call_for(10, make("c")).await, Ok(Reply::Attr(_))));
    let (info, late) = (first.session().info(), make("late"));

    let second = taken_over(&service, first).await;
    assert_eq!(second.reply_to(4), Some(made.clone()));
    assert_eq!((second.reply_to(6), second.reply_to(8)), (None, None), "answered, and refused");
    assert!(second.reply_to(10).is_some());
    assert!(second.session().info().epoch > info.epoch);
    let slot = namespace::any_slot(volume, info.session);
    let slot = Some(namespace::SlotRef { epoch: info.epoch, slot: 9, seq: 1, ..slot });
    assert_eq!(service.call(Envelope { slot, command: late }).await, Ok(Reply::Fenced), "what was under way");

    // Fail over again before any request is answered.
    let third = taken_over(&service, second).await;
    assert_eq!(third.reply_to(4), Some(made));
    third.have_come(&[4]);
    assert_eq!(third.reply_to(10), None);
    assert!(third.reply_to(4).is_some());
    third.answered(4);
    for request in (12..2000).step_by(2) {
        let made = third.call_for(request, make(&format!("f{request}"))).await;
        assert!(matches!(made, Ok(Reply::Attr(_))), "{made:?}");
        third.answered(request);
    }
    third.session().close().await.expect("closed: no slot is taken");
    let gone = SharedSession::resume(service, volume, info.session).await;
    assert_eq!(gone.err(), Some(SessionError::Fenced));
}

#[tokio::test]
async fn a_service_that_takes_no_changes_lets_a_session_go_on() {
    let (service, volume) = prepared().await;
    let session = open(&service, volume).await;
    service.refuse(Some("full".into()));
    let session = taken_over(&service, session).await;
    assert!(matches!(session.call_for(2, make("a")).await, Err(SessionError::Call(_))));
    service.refuse(None);
    assert!(matches!(session.call_for(2, make("a")).await, Ok(Reply::Attr(_))));
}
