//! Runs this process's replicas of the partitions other than 0, and dispatches calls to them.
//!
//! A replica that cannot be opened, or that fails, does not stop the process: the other partitions go on, and it is opened again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use identity::{Credentials, Name};
use meta_client::protocol::Response;
use namespace::Partitions;
use parking_lot::Mutex;
use remote::{Channel, CopyServer, PartitionCall, Replicas, ServerCall};
use rpc::{BoxFuture, Limits, Refused, RefusedCode};
use tokio::task::JoinHandle;
use types::ByteSize;

use super::leader::PartitionLeader;
use super::local;
use super::source::Answers;
use crate::{Group, Options, Replica, Service};

/// How often the rows of partition 0 are checked for new partitions.
const INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a replica is opened again after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// The replicas of the other partitions in one metadata process.
pub(crate) struct Host {
    main: Arc<Replica>,
    data: PathBuf,
    address: String,
    options: Options,
    who: Arc<Credentials>,
    /// `None` once the process is stopping.
    hosted: tokio::sync::Mutex<Option<BTreeMap<u8, Hosted>>>,
    leaders: Arc<Mutex<BTreeMap<u8, Arc<PartitionLeader>>>>,
    copies: Arc<CopyServer>,
    reads: Arc<Answers>,
}

enum Hosted {
    Open { founding: Founding, leading: JoinHandle<()> },
    Failed(Instant),
}

/// How a blank replica finds its group.
#[derive(Clone, PartialEq, Eq)]
struct Founding {
    others: Vec<String>,
    may_begin: bool,
}

impl Host {
    /// Opens the replicas that `main` knows of, and from then on those that are added. `address` is this process's own.
    pub(crate) async fn start(
        main: Arc<Replica>,
        data: &Path,
        address: String,
        options: Options,
        who: Arc<Credentials>,
    ) -> Arc<Host> {
        let (data, hosted) = (data.to_owned(), tokio::sync::Mutex::new(Some(BTreeMap::new())));
        let options = Options { used: true, ..options };
        let (leaders, copies) = (Arc::default(), CopyServer::new(Arc::clone(&who)));
        main.sources().start(&main, &who, &address, options.reads_remotely);
        let reads = Arc::default();
        let host = Arc::new(Host { main, data, address, options, who, hosted, leaders, copies, reads });
        host.adjust().await;
        tokio::spawn(keep_adjusting(Arc::downgrade(&host)));
        host
    }

    /// Transfers all leaderships and closes the replicas.
    pub(crate) async fn close(&self) {
        let hosted = self.hosted.lock().await.take();
        join_all(hosted.into_iter().flatten().map(|(partition, hosted)| self.stop(partition, hosted))).await;
    }

    /// Answers a call that came over a connection that began at `connected`.
    pub(crate) fn answer(
        &self,
        peer: &Arc<Name>,
        connected: Instant,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        let replica = self.main.siblings().get(call.partition);
        if call.channel == Channel::Raft {
            return Box::pin(async move {
                let busy = || Refused { code: RefusedCode::Busy, why: "the replica is not open".into() };
                replica.ok_or_else(busy)?.answer(call.body).await.map_err(|_| busy())
            });
        }
        if let Channel::Server { call: ServerCall::Peek | ServerCall::Freeze | ServerCall::Changed, .. } =
            call.channel
        {
            return self.reads.answer(replica, call);
        }
        // Duplicates of commands that were sent to an earlier leader come over earlier connections.
        let leader = self.leaders.lock().get(&call.partition).cloned();
        if let Some((leader, replica)) =
            leader.filter(|leader| leader.began() <= connected).zip(replica.as_ref())
        {
            return remote::unless_stalled(replica.stalled(), || leader.answer(peer, call, &self.copies));
        }
        let elsewhere = |standing: crate::LeaderInfo| Refused {
            code: RefusedCode::Elsewhere,
            why: standing.leader.unwrap_or_default(),
        };
        let main = self.main.standing().borrow().clone();
        // A redirect must not wait for the disk.
        let row = if replica.is_none() { self.main.partitions() } else { None };
        let answer = match (replica, row) {
            (Some(replica), _) => Err(elsewhere(replica.standing().borrow().clone())),
            // The partition does not exist, as after a restore. Only the main leader can be sure of that.
            (None, Some(row)) if call.channel == Channel::Client && call.partition >= row.wanted => {
                if main.leads.is_some() {
                    Ok(Response::Elsewhere(row).to_bytes())
                } else {
                    Err(elsewhere(main))
                }
            }
            (None, _) => Err(elsewhere(crate::LeaderInfo::default())),
        };
        Box::pin(std::future::ready(answer))
    }

    async fn adjust(&self) {
        let mut hosted = self.hosted.lock().await;
        let (Some(hosted), Some(row)) = (hosted.as_mut(), self.main.partitions()) else { return };
        for (partition, withdrawn) in hosted.split_off(&row.wanted) {
            self.withdraw(partition, withdrawn).await;
        }
        for partition in 1..row.wanted {
            let founding = self.founding(partition, row);
            let replica = self.main.siblings().get(partition);
            let failure = replica.as_ref().and_then(|replica| replica.failure());
            let is_blank = replica.as_deref().is_some_and(is_blank);
            let is_due = match hosted.get(&partition) {
                Some(Hosted::Open { founding: used, .. }) => {
                    failure.is_some() || is_blank && *used != founding
                }
                Some(Hosted::Failed(at)) => at.elapsed() >= RETRY,
                None => true,
            };
            if !is_due {
                continue;
            }
            if let Some(old) = hosted.remove(&partition) {
                self.stop(partition, old).await;
            }
            let opened = match failure {
                Some(stopped) => Err(anyhow::Error::new(stopped)),
                None => self.open(partition, founding, partition >= row.count).await,
            };
            let failed = |error: anyhow::Error| {
                let error = format!("{error:#}");
                request_id::warn_limited!(
                    partition,
                    error,
                    "cannot run this replica of a metadata partition"
                );
                Hosted::Failed(Instant::now())
            };
            hosted.insert(partition, opened.unwrap_or_else(failed));
        }
    }

    /// Only the main leader begins a group, so that there cannot be two, and only for a partition that has no volumes yet.
    fn founding(&self, partition: u8, row: Partitions) -> Founding {
        let members = self.main.replicas().1.into_iter();
        let others = members.filter(|member| member.votes && member.id != self.main.id());
        Founding {
            others: others.map(|member| member.address).collect(),
            may_begin: partition >= row.count && self.main.standing().borrow().leads.is_some(),
        }
    }

    async fn open(&self, partition: u8, founding: Founding, is_new: bool) -> anyhow::Result<Hosted> {
        let peers = Arc::new(Replicas::new(Arc::clone(&self.who), Limits::default()).of_partition(partition));
        let Founding { others, may_begin } = founding.clone();
        let group = Group { peers, address: self.address.clone(), others, may_begin };
        let (path, options) = (local::directory(&self.data, partition), self.options.clone());
        let main = Arc::clone(&self.main);
        let open = move || {
            if !Service::exists(&path) {
                create(&path, &options, is_new)
                    .with_context(|| format!("cannot create {}", path.display()))?;
            }
            anyhow::Ok(Arc::new(main.open_sibling(&path, options, group)?))
        };
        let replica = tokio::task::spawn_blocking(open).await??;
        self.main.siblings().insert(partition, Arc::clone(&replica));
        let (leaders, clock) = (Arc::clone(&self.leaders), Arc::clone(&self.options.clock));
        let leading = tokio::spawn(async move {
            while let Some(service) = replica.leads().await {
                tracing::info!(partition, "this replica now leads a metadata partition");
                let deposed = service.deposed();
                let leader = PartitionLeader::begin(Arc::clone(&replica), service, Arc::clone(&clock));
                leaders.lock().insert(partition, leader);
                deposed.await;
                leaders.lock().remove(&partition);
                tracing::info!(partition, "this replica no longer leads a metadata partition");
            }
        });
        Ok(Hosted::Open { founding, leading })
    }

    /// Closes the replica of a partition that is no longer requested. The rows that say so may be stale, so only a blank
    /// replica is deleted.
    async fn withdraw(&self, partition: u8, hosted: Hosted) {
        let replica = self.main.siblings().get(partition);
        self.stop(partition, hosted).await;
        let path = local::directory(&self.data, partition);
        if replica.as_deref().is_some_and(is_blank) {
            let (deleted, directory) = (path.with_extension("deleted"), path.clone());
            // Renamed first, so that a crash leaves no part of it to be opened.
            let delete = move || {
                let _ = fs::remove_dir_all(&deleted); // It exists only after such a crash.
                fs::rename(directory, &deleted).and_then(|()| fs::remove_dir_all(deleted))
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(delete).await {
                tracing::warn!(path = %path.display(), %error, "cannot delete a withdrawn metadata partition");
            }
        }
    }

    async fn stop(&self, partition: u8, hosted: Hosted) {
        let Hosted::Open { leading, .. } = hosted else { return };
        if let Some(replica) = self.main.siblings().get(partition) {
            // It stays registered meanwhile, because the transfer of leadership needs Raft messages.
            replica.close().await;
        }
        // It ends with its replica.
        let _ = leading.await;
        self.main.siblings().remove(partition);
    }
}

/// Whether a replica has never been part of a group.
fn is_blank(replica: &Replica) -> bool {
    replica.replicas().0.configs.is_empty()
}

/// Creates a replica and the directories above it, durably. A partition that is not in use yet must not leave the others short
/// of space.
fn create(path: &Path, options: &Options, is_new: bool) -> anyhow::Result<()> {
    fs::create_dir_all(path)?;
    let margin = if is_new { 2 * options.read_only_below } else { 0 };
    let (free, needed) = (options.free.free(path)?, options.created_bytes().0 + margin);
    ensure!(free >= needed, "its filesystem has {} free, but needs {}", ByteSize(free), ByteSize(needed));
    for parent in path.ancestors().skip(1).take(2) {
        File::open(parent)?.sync_all()?;
    }
    Ok(Replica::create(path, options)?)
}

async fn keep_adjusting(host: Weak<Host>) {
    loop {
        clock::sleep_aligned(INTERVAL).await;
        let Some(host) = host.upgrade() else { return };
        host.adjust().await;
    }
}
