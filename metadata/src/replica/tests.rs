//! Replicas on real files, each on a thread of its own, in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meta_client::MetaService;
use meta_raft::{CheckpointPolicy, Group, PeerFuture, Peers, Unreachable};
use namespace::{Answer, Command, Cred, Envelope, Query, Reply};
use parking_lot::Mutex;
use types::{Epoch, SessionId, VolumeId};

use super::Replica;
use crate::folder::Options;
use crate::recover::{RecoverError, recover};
use crate::service::Service;

pub(crate) mod disk;
mod space;

/// The replicas that run, by address.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<BTreeMap<String, Arc<Replica>>>>);

impl Peers for Wire {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let to = self.0.lock().get(address).cloned();
        Box::pin(async move {
            let Some(to) = to else { return Err(Unreachable("no replica is there".into())) };
            to.answer(request).await.map_err(|stopped| Unreachable(stopped.to_string()))
        })
    }
}

impl Wire {
    fn start(&self, data: &std::path::Path, address: &str, others: &[&str]) -> Arc<Replica> {
        self.start_with(data, address, others, small())
    }

    fn start_with(
        &self,
        data: &std::path::Path,
        address: &str,
        others: &[&str],
        options: Options,
    ) -> Arc<Replica> {
        let group = Group {
            peers: Arc::new(self.clone()),
            address: address.to_owned(),
            others: others.iter().map(|at| (*at).to_owned()).collect(),
            may_begin: true,
        };
        let replica = Arc::new(Replica::open(data, options, group).unwrap());
        self.0.lock().insert(address.to_owned(), Arc::clone(&replica));
        replica
    }

    fn stop(&self, address: &str) -> Arc<Replica> {
        self.0.lock().remove(address).unwrap()
    }
}

fn small() -> Options {
    Options {
        log_bytes: 4 << 20,
        segment_bytes: 256 << 10,
        reserve_bytes: 1 << 20,
        read_only_below: 1 << 20,
        checkpoint_policy: CheckpointPolicy {
            bytes: 1 << 20,
            commands: 100,
            span: Duration::from_millis(200),
        },
        ..Options::default()
    }
}

fn volume(name: &str) -> Envelope {
    let cred = Cred { uid: 0, gid: 0 };
    let name = name.as_bytes().to_vec();
    let command = Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred };
    Envelope { slot: None, command }
}

/// Has the leader run a command.
async fn call(of: &[&Replica], envelope: Envelope) -> Reply {
    loop {
        for replica in of {
            let leads = replica.standing().borrow().leads.is_some();
            if leads
                && let Some(service) = replica.leads().await
                && let Ok(reply) = service.call(envelope.clone()).await
            {
                return reply;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Asks the leader.
async fn ask(of: &[&Replica], query: Query) -> Answer {
    loop {
        for replica in of {
            let leads = replica.standing().borrow().leads.is_some();
            if leads
                && let Some(service) = replica.leads().await
                && let Ok(answer) = service.read(query.clone()).await
            {
                return answer;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Has the leader make a volume.
async fn make(of: &[&Replica], name: &str) {
    let made = call(of, volume(name)).await;
    assert!(matches!(made, Reply::Volume(_) | Reply::Failed(types::Errno::EEXIST)), "{made:?}");
}

async fn names(of: &[&Replica]) -> Vec<String> {
    let Answer::Volumes(volumes) = ask(of, Query::Volumes).await else { panic!("no list") };
    volumes.into_iter().map(|one| String::from_utf8(one.name).unwrap()).collect()
}

async fn until(what: &str, mut is: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if is() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never {what}");
}

#[tokio::test]
async fn a_directory_that_was_alone_grows_to_three_and_loses_its_first_without_a_loss() {
    let (folder, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    let at = |name: &str| {
        let data = folder.path().join(name);
        std::fs::create_dir_all(&data).unwrap();
        data
    };
    Service::create(&at("a"), &small()).unwrap();
    let alone = Service::open(&at("a"), small()).unwrap();
    let mut made = Vec::new();
    for n in 0..300 {
        // More than one beat: what the log held is purged, so others need the rows.
        let name = format!("v{n:03}");
        assert!(matches!(alone.call(volume(&name)).await, Ok(Reply::Volume(_))));
        made.push(name);
    }
    assert!(alone.close().await.closed);
    drop(alone);

    let first = wire.start(&at("a"), "a", &[]);
    let others = ["b", "c"].map(|name| {
        Replica::create(&at(name), &small()).unwrap();
        wire.start(&at(name), name, &["a", "b", "c"])
    });
    // Rows that were sent name the members of before, and while voters change both sets have to agree.
    let is_one_of_three = |replica: &Replica| {
        let (members, all) = replica.replicas();
        members.configs.len() == 1
            && members.configs[0].len() == 3
            && all.len() == 3
            && members.votes(replica.id())
    };
    until("three voters", || others.iter().all(|replica| is_one_of_three(replica))).await;
    let [second, third] = &others;
    make(&[&first, second, third], "from-three").await;
    made.push("from-three".into());
    drop(wire.stop("a"));
    drop(first);
    make(&[second, third], "from-two").await;
    made.push("from-two".into());
    made.sort();
    let mut found = names(&[second, third]).await;
    found.sort();
    assert_eq!(found, made);
    // The folder is one of three now, and is not served alone.
    let refused = Service::open(&at("a"), small()).map(drop).unwrap_err().to_string();
    assert!(refused.contains("one of 3 replicas"), "{refused}");
    // In its place comes an empty one, and gets all rows.
    std::fs::remove_dir_all(at("a")).unwrap();
    Replica::create(&at("a"), &small()).unwrap();
    let again = wire.start(&at("a"), "a", &["a", "b", "c"]);
    until("replaced", || is_one_of_three(&again)).await;
    drop(wire.stop("b"));
    let [second, third] = others;
    drop(second);
    let mut found = names(&[&again, &third]).await;
    found.sort();
    assert_eq!(found, made);
}

#[tokio::test]
async fn the_last_one_of_three_goes_on_alone_with_all_that_was_answered() {
    let (folder, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    let names_of_all = ["a", "b", "c"];
    let all = names_of_all.map(|name| {
        std::fs::create_dir_all(folder.path().join(name)).unwrap();
        Replica::create(&folder.path().join(name), &small()).unwrap();
        wire.start(&folder.path().join(name), name, &names_of_all)
    });
    let [first, second, last] = &all;
    let mut made = Vec::new();
    for n in 0..20 {
        made.push(format!("v{n:02}"));
        make(&[first, second, last], &made[n]).await;
    }
    let applied = |replica: &Replica| replica.stats().partition.applied;
    until("the same", || all.iter().all(|one| applied(one) == applied(first))).await;
    let has = applied(last).unwrap();

    let data = folder.path().join("c");
    assert!(matches!(recover(&data), Err(RecoverError::Rows(crate::OfflineError::Open(_)))), "it is running");
    for (name, one) in names_of_all.iter().zip(&all) {
        one.close().await;
        drop(wire.stop(name));
    }
    assert!(recover(&data).unwrap().index >= has.index);
    let alone = wire.start(&data, "c", &["a", "b", "c"]);
    let mut found = names(&[&alone]).await;
    found.sort();
    assert_eq!(found, made);
    make(&[&alone], "after").await;
    let (_, members) = alone.replicas();
    assert_eq!(members.iter().map(|one| (one.id, one.votes)).collect::<Vec<_>>(), [(alone.id(), true)]);

    let blank = folder.path().join("d");
    std::fs::create_dir_all(&blank).unwrap();
    Replica::create(&blank, &small()).unwrap();
    assert!(matches!(recover(&blank), Err(RecoverError::Blank { .. })));
}

/// Mounts a volume anew, after its disks have changed: answers the session, and the epoch with which it writes.
async fn mount(of: &[&Replica], incarnation: u64) -> (SessionId, Epoch) {
    let free = |command| Envelope { slot: None, command };
    let (volume, node, disk) = (VolumeId(1), 1, [2; 16]);
    call(of, free(Command::RegisterNode { node, incarnation })).await;
    for change in [Command::DiskAbsent { disk }, Command::DiskBack { disk }] {
        assert_eq!(call(of, free(change)).await, Reply::Done);
    }
    let open = call(of, free(Command::OpenSession { volume, node, incarnation })).await;
    let Reply::Session(session) = open else { panic!("not open: {open:?}") };
    let session = session.session;
    assert_eq!(call(of, free(Command::CloseSession { volume, session })).await, Reply::Done);
    let Answer::Groups(groups) = ask(of, Query::Groups).await else { panic!("no groups") };
    (session, groups[0].epoch)
}

#[tokio::test]
async fn what_only_the_lost_majority_gave_out_is_not_given_out_again() {
    let (folder, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    let all = ["a", "b", "c"].map(|name| {
        std::fs::create_dir_all(folder.path().join(name)).unwrap();
        Replica::create(&folder.path().join(name), &small()).unwrap();
        wire.start(&folder.path().join(name), name, &["a", "b", "c"])
    });
    let [first, second, last] = &all;
    let three: [&Replica; 3] = [first, second, last];
    make(&three, "v").await;
    for disk in [[1; 16], [2; 16]] {
        let add = Command::AddDisk { disk, bytes: 1 << 30 };
        assert_eq!(call(&three, Envelope { slot: None, command: add }).await, Reply::Done);
    }
    let group = Command::AddGroup { disks: vec![[1; 16], [2; 16]] };
    assert!(matches!(call(&three, Envelope { slot: None, command: group }).await, Reply::Group(_)));
    mount(&three, 1).await;
    let applied = |replica: &Replica| replica.stats().partition.applied;
    until("the same", || all.iter().all(|one| applied(one) == applied(first))).await;
    last.close().await;
    drop(wire.stop("c"));
    let (mut session, mut epoch) = (SessionId(0), Epoch(0));
    for incarnation in 2..12 {
        (session, epoch) = mount(&three[..2], incarnation).await;
    }
    for (name, one) in ["a", "b"].iter().zip(&all) {
        one.close().await;
        drop(wire.stop(name));
    }
    let data = folder.path().join("c");
    recover(&data).unwrap();
    let alone = wire.start(&data, "c", &["a", "b", "c"]);
    let (now, writes_with) = mount(&[&alone], 20).await;
    assert!(now > session, "disks have other data under the names of session {now}");
    assert!(writes_with > epoch, "disks refuse writes with epoch {writes_with:?}, and know {epoch:?}");
    let Reply::Volume(new) = call(&[&alone], volume("w")).await else { panic!("no volume") };
    assert!(new > VolumeId(2), "another one may have been made");
}

mod level;
mod restored;
mod unchanged;
