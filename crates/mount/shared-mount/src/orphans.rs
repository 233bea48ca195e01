//! The release of orphans.
//!
//! An inode that loses its last name, on any mount, is kept for each session, because the kernel there may have it open. Each mount
//! releases the orphans that its kernel has forgotten (FUSE_FORGET).

use std::collections::HashSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use namespace::{Answer, Command, Query};
use types::{Errno, Ino};
use vfs::errno;

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::references::Place;

/// Orphans that are checked per query.
const INODES: u32 = 1_000;

/// How long to wait for the FUSE_FORGET of a pruned inode.
const FORGET_TIME: Duration = Duration::from_millis(5);

/// A future of node IDs.
pub type InodesLater = Pin<Box<dyn Future<Output = Vec<Ino>> + Send>>;

/// Returns those of the given node IDs to which the kernel still refers.
pub type AskKernel = Arc<dyn Fn(Vec<Ino>) -> InodesLater + Send + Sync>;

/// The node ID of a directory, and a name in it.
pub type EntryName = (Ino, Vec<u8>);

/// A future without a result.
pub type DoneLater = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Drops the kernel's unused dentries of inodes that other mounts removed. The kernel would otherwise keep them, and
/// their inodes, until it needs memory. Each node ID comes with its cached name, unless another inode now has that
/// name. Must not wait for a request.
pub type PruneKernel = Arc<dyn Fn(Vec<(Ino, Option<EntryName>)>) -> DoneLater + Send + Sync>;

impl SharedMount {
    /// The node IDs that the kernel has of these inodes, asked only if an earlier process may have given it some.
    pub(crate) async fn known_from_before(&self, inos: &[Ino]) -> Vec<NodeId> {
        let Some(ask_kernel) = self.before.as_ref().filter(|_| !inos.is_empty()) else { return Vec::new() };
        let ids = inos.iter().flat_map(|ino| NodeId::first_of(*ino)).map(|id| id.0);
        ask_kernel(ids.collect()).await.into_iter().map(NodeId).collect()
    }

    /// Has the kernel forget those of these orphans that are not open.
    async fn prune(&self, orphans: Vec<NodeId>) -> Result<(), Errno> {
        let mut pruned = Vec::with_capacity(orphans.len());
        for id in orphans {
            let mut place = self.references.place_of(id);
            if let Some(place_now) = &place {
                match self.find(place_now).await {
                    // The kernel drops this dentry when it looks up the new inode.
                    Ok(_) => place = None,
                    Err(Errno::EIO) => return Err(Errno::EIO),
                    Err(_) => self.references.drop_place(id),
                }
            }
            pruned.push((id.0, place.map(|Place { parent, name }| (parent.0, name))));
        }
        (self.prune_kernel)(pruned).await;
        Ok(())
    }

    /// Releases the orphans that the kernel does not use. Returns how many.
    pub(crate) async fn give_up_forgotten(&self) -> Result<usize, Errno> {
        let (given_up, has_pruned) = self.release_orphans(true).await?;
        if !has_pruned {
            return Ok(given_up);
        }
        self.clock.sleep(FORGET_TIME).await;
        Ok(given_up + self.release_orphans(false).await?.0)
    }

    /// Releases the orphans that the kernel has forgotten. If it `prunes`, it asks the kernel to forget the others. Returns how
    /// many were released, and whether it pruned any.
    async fn release_orphans(&self, prunes: bool) -> Result<(usize, bool), Errno> {
        let (volume, session) = (self.volume(), self.session().info().session);
        let (mut after, mut given_up, mut has_pruned) = (Ino(0), 0, false);
        loop {
            let mut inos = match self.ask(Query::Pinned { volume, session, after, max: INODES }).await? {
                Answer::Inodes(found) => found,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            let Some(last) = inos.last().copied() else { return Ok((given_up, has_pruned)) };
            let is_end = inos.len() < INODES as usize;
            // An operation that began earlier may have looked one of them up when it still had its name.
            self.entering.pass().await;
            let mut used = Vec::new();
            inos.retain(|ino| {
                let ids = self.references.ids_of(*ino);
                used.extend_from_slice(&ids);
                ids.is_empty()
            });
            let known = self.known_from_before(&inos).await;
            let kept: HashSet<Ino> = known.iter().map(|id| id.ino()).collect();
            inos.retain(|ino| !kept.contains(ino));
            used.extend(known);
            if prunes && !used.is_empty() {
                has_pruned = true;
                self.prune(used).await?;
            }
            if !inos.is_empty() {
                given_up += inos.len();
                self.released.note(&inos, self.clock.elapsed());
                self.store_or_mark_orphans(&inos).await.map_err(|error| self.vfs.session_failed(&error))?;
                self.vfs.call(Command::UnpinAll { inos }).await?;
            }
            if is_end {
                return Ok((given_up, has_pruned));
            }
            after = last;
        }
    }
}
