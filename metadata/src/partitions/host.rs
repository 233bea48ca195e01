//! Runs this process's replicas of the partitions other than 0, and dispatches calls to them.
//!
//! A replica that cannot be opened, or that fails, does not stop the process: the other partitions go on, and it is opened again.
//! `hosting` opens, closes and deletes the replicas.

mod hosting;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_util::future::join_all;
use identity::{Credentials, Name};
use meta_client::protocol::Response;
use parking_lot::Mutex;
use remote::{Channel, CopyServer, PartitionCall, ServerCall};
use rpc::{BoxFuture, Refused, RefusedCode};
use status::metadata_disk::MetadataDisk;
use tokio::sync::watch;

use self::hosting::Hosted;
use super::coordinator::Coordinator;
use super::directory::Directory;
use super::leader::PartitionLeader;
use super::local::{self, Siblings};
use super::poll;
use super::source::Answers;
use super::stored::Stored;
use crate::disk::Disk;
use crate::folder::Folder;
use crate::{Options, Replica};

/// How a server learns which partitions it has.
pub(crate) enum Base {
    /// In set 0: from its replica of partition 0.
    Main(Arc<Replica>),
    /// In another set: from the main leader, which is at one of the `seeds`.
    Further { seeds: Vec<String>, stored: Stored },
}

/// The replicas of the other partitions in one metadata process.
pub(crate) struct Host {
    /// The replica of partition 0, in set 0.
    pub(super) main: Option<Arc<Replica>>,
    pub(super) seeds: Vec<String>,
    pub(super) data: PathBuf,
    pub(super) address: String,
    pub(super) options: Options,
    pub(super) who: Arc<Credentials>,
    pub(super) disk: Arc<Disk>,
    pub(super) directory: Mutex<Directory>,
    /// The coordinator of this process's last leadership of partition 0.
    pub(super) coordinator: Mutex<Weak<Coordinator>>,
    /// The address of a server that has shown a higher generation of partition 0.
    pub(super) superseded: watch::Sender<Option<String>>,
    siblings: Siblings,
    /// `None` once the process is stopping.
    hosted: tokio::sync::Mutex<Option<BTreeMap<u8, Hosted>>>,
    leaders: Arc<Mutex<BTreeMap<u8, Arc<PartitionLeader>>>>,
    copies: Arc<CopyServer>,
    reads: Arc<Answers>,
}

fn refuse(code: RefusedCode, why: impl Into<String>) -> BoxFuture<Result<Vec<u8>, Refused>> {
    Box::pin(std::future::ready(Err(Refused { code, why: why.into() })))
}

impl Host {
    /// Opens the replicas that this server has, and from then on those that it gets. `address` is its own.
    pub(crate) async fn start(
        base: Base,
        data: &Path,
        address: String,
        options: Options,
        who: Arc<Credentials>,
    ) -> Arc<Host> {
        let mut directory = Directory::default();
        let (siblings, disk, main, seeds) = match base {
            Base::Main(main) => {
                main.sources().start(&main, &who, &address, options.reads_remotely);
                (main.siblings().clone(), Arc::clone(&main.disks().own), Some(main), Vec::new())
            }
            Base::Further { seeds, stored } => {
                directory.load(stored);
                (Siblings::default(), Arc::new(Disk::of(&Folder::of(data).path)), None, seeds)
            }
        };
        disk.set_node(&who.name().node);
        // If the directory cannot be listed, its replicas cannot be opened either.
        let found = local::stored(data).unwrap_or_default().into_iter().map(|number| (number, Hosted::Found));
        let host = Arc::new(Host {
            main,
            seeds,
            data: data.to_owned(),
            address,
            options: Options { used: true, ..options },
            copies: CopyServer::new(Arc::clone(&who)),
            who,
            disk,
            directory: Mutex::new(directory),
            coordinator: Mutex::default(),
            superseded: watch::Sender::default(),
            siblings,
            hosted: tokio::sync::Mutex::new(Some(found.collect())),
            leaders: Arc::default(),
            reads: Arc::default(),
        });
        host.adjust().await;
        tokio::spawn(hosting::keep_adjusting(Arc::downgrade(&host)));
        tokio::spawn(poll::keep_polling(Arc::downgrade(&host)));
        host
    }

    /// Transfers all leaderships and closes the replicas.
    pub(crate) async fn close(&self) {
        let hosted = self.hosted.lock().await.take();
        join_all(hosted.into_iter().flatten().map(|(partition, hosted)| self.stop(partition, hosted))).await;
    }

    /// Lets the coordinator answer the polls of the servers while its leadership lasts.
    pub(crate) fn set_coordinator(&self, coordinator: &Arc<Coordinator>) {
        *self.coordinator.lock() = Arc::downgrade(coordinator);
    }

    /// Waits until a server shows that the metadata was restored or recovered without this one. Returns its address. Cancel safe.
    pub(crate) async fn newer_history(&self) -> String {
        let mut superseded = self.superseded.subscribe();
        // The sender lives as long as the host.
        superseded.wait_for(Option::is_some).await.ok().and_then(|at| at.clone()).unwrap_or_default()
    }

    /// The set of this server.
    pub(crate) fn set(&self) -> Option<u8> {
        if self.main.is_some() { Some(0) } else { self.directory.lock().table.set_of(&self.address) }
    }

    /// The main leader that has answered the last poll.
    pub(crate) fn main_leader(&self) -> Option<String> {
        self.directory.lock().main_leader.clone()
    }

    /// The disk that its replicas share.
    pub(crate) fn disk(&self) -> MetadataDisk {
        self.disk.report()
    }

    /// The open replicas, by partition.
    pub(crate) fn replicas(&self) -> Vec<(u8, Arc<Replica>)> {
        self.siblings.all()
    }

    /// The partitions at rest on this server's set whose leader it does not know. `None` until it has reached the main leader.
    pub(crate) fn leaderless(&self) -> Option<Vec<u8>> {
        let (set, directory) = (self.set(), self.directory.lock());
        let own = directory.table.homes.iter().filter(|(_, home)| set.is_some_and(|set| home.rests_on(set)));
        let has_leader = |number: &u8| self.siblings.get(*number).is_some_and(|replica| replica.has_leader());
        let leaderless = own.map(|(number, _)| *number).filter(|number| !has_leader(number));
        directory.is_confirmed().then(|| leaderless.collect())
    }

    /// Outside set 0, the generation of partition 0 that its replicas belong to.
    fn generation(&self) -> Option<u32> {
        self.main.is_none().then(|| self.directory.lock().generation)
    }

    /// Answers a call that came over a connection that began at `connected`.
    pub(crate) fn answer(
        &self,
        peer: &Arc<Name>,
        connected: Instant,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        let replica = self.siblings.get(call.partition);
        // Until then, its replicas may be from before a restore.
        let is_confirmed = self.main.is_some() || self.directory.lock().is_confirmed();
        match call.channel {
            Channel::Raft => {
                return Box::pin(async move {
                    let busy = || Refused { code: RefusedCode::Busy, why: "the replica is not open".into() };
                    replica.ok_or_else(busy)?.answer(call.body).await.map_err(|_| busy())
                });
            }
            Channel::Server { call: ServerCall::Table, generation } => {
                return Box::pin(std::future::ready(self.answer_poll(generation, &call.body)));
            }
            Channel::Server { .. } if !is_confirmed => {
                return refuse(RefusedCode::Busy, "the server has not reached the leader of set 0 yet");
            }
            Channel::Server { generation, .. }
                if self.generation().is_some_and(|own| u64::from(own) != generation) =>
            {
                return refuse(
                    RefusedCode::Failed,
                    "the metadata was restored on only one of the two servers",
                );
            }
            Channel::Server { call: ServerCall::Peek | ServerCall::Freeze | ServerCall::Changed, .. } => {
                return self.reads.answer(replica, call);
            }
            Channel::Server { call: ServerCall::Batches, .. } => {
                return Box::pin(std::future::ready(super::ring::answer(replica.as_deref(), &call.body)));
            }
            _ => {}
        }
        // Duplicates of commands that were sent to an earlier leader come over earlier connections.
        let leader = self.leaders.lock().get(&call.partition).cloned();
        if let Some((leader, replica)) =
            leader.filter(|leader| is_confirmed && leader.began() <= connected).zip(replica.as_ref())
        {
            return remote::unless_stalled(replica.stalled(), || leader.answer(peer, call, &self.copies));
        }
        self.redirect(replica.as_deref(), &call)
    }

    /// Sends the caller on to the partition's leader, or to a server that may know it.
    fn redirect(
        &self,
        replica: Option<&Replica>,
        call: &PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        let (known, set) =
            (replica.and_then(|replica| replica.standing().borrow().leader.clone()), self.set());
        let next = known.or_else(|| self.directory.lock().redirect(call.partition, set, &self.address));
        // A redirect must not wait for the disk, so the rows are read last.
        if let (None, None, Some(main), Channel::Client) = (&next, replica, &self.main, call.channel)
            && let Some(row) = main.partitions().filter(|row| call.partition >= row.wanted)
        {
            // The partition does not exist, as after a restore. Only the main leader can be sure of that.
            let standing = main.standing().borrow().clone();
            return match standing.leads {
                Some(_) => Box::pin(std::future::ready(Ok(Response::Elsewhere(row).to_bytes()))),
                None => refuse(RefusedCode::Elsewhere, standing.leader.unwrap_or_default()),
            };
        }
        refuse(RefusedCode::Elsewhere, next.unwrap_or_default())
    }
}
