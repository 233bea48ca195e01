//! Creates, opens, closes and deletes a server's replicas, as partitions are added and moved.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use namespace::{PARTITIONS_MAX, Partitions};
use remote::Replicas;
use rpc::Limits;
use tokio::task::JoinHandle;
use types::ByteSize;

use super::Host;
use crate::partitions::leader::PartitionLeader;
use crate::partitions::local;
use crate::partitions::table::Table;
use crate::{Group, Options, Replica, Service};

/// How often the replicas are compared with those that the server should have.
const INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a replica is opened again after a failure.
const RETRY: Duration = Duration::from_secs(5);

pub(super) enum Hosted {
    /// It has a directory, and is not open yet.
    Found,
    Open {
        founding: Founding,
        leading: JoinHandle<()>,
    },
    Failed(Instant),
}

/// How a blank replica finds its group.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Founding {
    others: Vec<String>,
    may_begin: bool,
}

impl Host {
    pub(super) async fn adjust(&self) {
        let mut hosted = self.hosted.lock().await;
        let Some(hosted) = hosted.as_mut() else { return };
        let row = match &self.main {
            Some(main) => self.follow_rows(main),
            // A partition begins on set 0, so any that comes here is in use.
            None => Some(Partitions { count: PARTITIONS_MAX, wanted: PARTITIONS_MAX, ..Partitions::ONE }),
        };
        let Some(row) = row else { return };
        // The rows that withdraw a partition may be stale, so only a blank replica is deleted.
        for (partition, withdrawn) in hosted.split_off(&row.wanted) {
            self.delete_if(partition, withdrawn, is_blank).await;
        }
        for partition in 1..row.wanted {
            self.adjust_one(hosted, partition, row).await;
        }
    }

    /// In set 0: takes in the table, and returns the partitions.
    fn follow_rows(&self, main: &Replica) -> Option<Partitions> {
        let row = main.partitions()?;
        if row.wanted == 1 {
            return Some(row);
        }
        let (table, first_set) =
            (Table::read(&main.view()).ok()?.unwrap_or_default(), main.voter_addresses());
        for partition in 1..row.wanted {
            let home = table.home(partition);
            let addresses =
                if home.rests_on(0) { Vec::new() } else { table.servers_of(partition, &first_set) };
            main.sources().place(partition, home.set, addresses);
        }
        if table.sets.is_empty() {
            main.sources().end_spread();
        }
        let mut directory = self.directory.lock();
        (directory.table, directory.first_set) = (table, first_set);
        Some(row)
    }

    async fn adjust_one(&self, hosted: &mut BTreeMap<u8, Hosted>, partition: u8, row: Partitions) {
        let (set, replica) = (self.set(), self.siblings.get(partition));
        let (should_have, roster) = {
            let directory = self.directory.lock();
            (directory.should_have(partition, set, &self.address), directory.rosters.get(&partition).cloned())
        };
        // Whatever the table says, a replica that has rows stays until its own group has done without it.
        let is_needless = |replica: &Replica| match is_blank(replica) {
            true => should_have == Some(false),
            false => roster.as_ref().is_some_and(|roster| replica.is_removed(roster, &self.address)),
        };
        let failure = replica.as_ref().and_then(|replica| replica.failure());
        if failure.is_none()
            && replica.as_deref().is_some_and(is_needless)
            && let Some(old) = hosted.remove(&partition)
        {
            if !self.delete_if(partition, old, is_needless).await {
                hosted.insert(partition, Hosted::Found);
            }
            return;
        }
        let founding = self.founding(partition, row);
        let is_due = match hosted.get(&partition) {
            Some(Hosted::Open { founding: used, .. }) => {
                failure.is_some() || replica.as_deref().is_some_and(is_blank) && *used != founding
            }
            Some(Hosted::Failed(at)) => at.elapsed() >= RETRY,
            Some(Hosted::Found) => true,
            None => should_have == Some(true),
        };
        if !is_due {
            return;
        }
        if let Some(old) = hosted.remove(&partition) {
            self.stop(partition, old).await;
        }
        if should_have != Some(true) && !Service::exists(&local::directory(&self.data, partition)) {
            return;
        }
        let opened = match failure {
            Some(stopped) => Err(anyhow::Error::new(stopped)),
            None => self.open(partition, founding, partition >= row.count).await,
        };
        let failed = |error: anyhow::Error| {
            let error = format!("{error:#}");
            request_id::warn_limited!(partition, error, "cannot run this replica of a metadata partition");
            Hosted::Failed(Instant::now())
        };
        hosted.insert(partition, opened.unwrap_or_else(failed));
    }

    /// Only the main leader begins a group, so that there cannot be two, and only for a partition that has no volumes yet.
    fn founding(&self, partition: u8, row: Partitions) -> Founding {
        let directory = self.directory.lock();
        match &self.main {
            Some(main) if directory.table.home(partition).rests_on(0) => {
                let members = main.replicas().1.into_iter();
                let others = members.filter(|member| member.votes && member.id != main.id());
                Founding {
                    others: others.map(|member| member.address).collect(),
                    may_begin: partition >= row.count && main.standing().borrow().leads.is_some(),
                }
            }
            _ => Founding {
                others: directory.table.servers_of(partition, &directory.first_set),
                may_begin: false,
            },
        }
    }

    async fn open(&self, partition: u8, founding: Founding, is_new: bool) -> anyhow::Result<Hosted> {
        let peers = Arc::new(Replicas::new(Arc::clone(&self.who), Limits::default()).of_partition(partition));
        let Founding { others, may_begin } = founding.clone();
        let group = Group { peers, address: self.address.clone(), others, may_begin };
        let (path, options) = (local::directory(&self.data, partition), self.options.clone());
        let disk = Arc::clone(&self.disk);
        let open = move || {
            let _probing = disk.probing();
            if !Service::exists(&path) {
                create(&path, &options, is_new)
                    .with_context(|| format!("cannot create {}", path.display()))?;
            }
            anyhow::Ok(Arc::new(Replica::open_on(disk, &path, options, group)?))
        };
        let replica = tokio::task::spawn_blocking(open).await??;
        self.siblings.insert(partition, Arc::clone(&replica));
        let (leaders, clock) = (Arc::clone(&self.leaders), Arc::clone(&self.options.clock));
        let generation = self.generation();
        let leading = tokio::spawn(async move {
            while let Some(service) = replica.leads().await {
                tracing::info!(partition, "this replica now leads a metadata partition");
                let deposed = service.deposed();
                let leader =
                    PartitionLeader::begin(Arc::clone(&replica), service, Arc::clone(&clock), generation);
                leaders.lock().insert(partition, leader);
                deposed.await;
                leaders.lock().remove(&partition);
                tracing::info!(partition, "this replica no longer leads a metadata partition");
            }
        });
        Ok(Hosted::Open { founding, leading })
    }

    /// Closes a replica, and deletes it if it is needless even then: until it is closed, it may join its group again. Returns
    /// whether it was deleted.
    async fn delete_if(&self, partition: u8, hosted: Hosted, is_needless: impl Fn(&Replica) -> bool) -> bool {
        let replica = self.siblings.get(partition);
        self.stop(partition, hosted).await;
        if !replica.is_some_and(|replica| is_needless(&replica)) {
            return false;
        }
        let path = local::directory(&self.data, partition);
        let (deleted, directory) = (path.with_extension("deleted"), path.clone());
        // Renamed first, so that a crash leaves no part of it to be opened.
        let delete = move || {
            let _ = fs::remove_dir_all(&deleted); // It exists only after such a crash.
            fs::rename(directory, &deleted)?;
            deleted.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
            fs::remove_dir_all(deleted)
        };
        match tokio::task::spawn_blocking(delete).await {
            Ok(Ok(())) => {
                tracing::info!(partition, "deleted a replica that its metadata partition no longer needs");
                return true;
            }
            Ok(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot delete a replica of a metadata partition");
            }
            Err(_) => {}
        }
        false
    }

    pub(super) async fn stop(&self, partition: u8, hosted: Hosted) {
        let Hosted::Open { leading, .. } = hosted else { return };
        if let Some(replica) = self.siblings.get(partition) {
            // It stays registered meanwhile, because the transfer of leadership needs Raft messages.
            replica.close().await;
        }
        // It ends with its replica.
        let _ = leading.await;
        self.siblings.remove(partition);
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

pub(super) async fn keep_adjusting(host: Weak<Host>) {
    if let Some(data) = host.upgrade().map(|host| host.data.clone()) {
        // A crash during a deletion leaves such a directory.
        let left =
            (1..PARTITIONS_MAX).map(move |number| local::directory(&data, number).with_extension("deleted"));
        let _ =
            tokio::task::spawn_blocking(move || left.for_each(|path| drop(fs::remove_dir_all(path)))).await;
    }
    loop {
        clock::sleep_aligned(INTERVAL).await;
        let Some(host) = host.upgrade() else { return };
        host.adjust().await;
    }
}
