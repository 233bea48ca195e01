//! Provides the base to which the stream of changes applies: the newest recovery point of an earlier leader, or a new backup.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use namespace::ObjectState;
use types::ObjectId;

use super::chain::{Base, Chain, Pieces};
use super::sealed::{AT_ONCE, Piece};
use crate::changes::PIECE;
use crate::objects::{self, RecoveryPoint, Slot};
use crate::sync::{MustNotWrite, Shared, Task, Trouble};

impl Shared {
    /// Begins the chain, with the newest recovery point as its base if possible. It must end before garbage collection starts,
    /// which abandons all open objects that are not held.
    pub(in crate::sync) async fn hold_last_point(&self) -> Result<(), Trouble> {
        *self.chain() = Chain::default();
        self.feed().inherited.clear();
        self.judge(Task::Backup, Ok(()))?;
        let bucket = &self.parts.bucket;
        let roots =
            objects::roots(bucket.store.as_ref(), &self.parts.key).await?.into_iter().filter_map(|slot| {
                match slot {
                    Slot::Root(root) if root.cluster == bucket.cluster => Some(root),
                    _ => None,
                }
            });
        let Some(root) = roots.max_by_key(|root| root.cut) else { return Ok(()) };
        // The roots of another generation have another history, even if their cuts have the same numbers as some of these rows.
        let generation = self.look_up(namespace::bucket_counters()).await?.generation;
        self.stats().found_point = Some(root.time);
        let Some(pairs) = continued_pairs(&root).filter(|_| root.cut >> 32 == u64::from(generation)) else {
            return Ok(());
        };
        let objects = pairs.iter().flatten().copied().collect();
        if !self.are_open(objects).await? {
            return Ok(());
        }
        let hold =
            |pair: [ObjectId; 2]| Arc::new(Piece { held: pair.map(|id| self.hold(id)).into(), bytes: 0 });
        let mut backup: Vec<_> = pairs.into_iter().map(hold).collect();
        let changes = backup.split_off(root.base.len());
        let pieces =
            Pieces { backup, backup_bytes: root.base_bytes, changes, changed_bytes: root.changed_bytes };
        let mut chain = self.chain();
        chain.base = Some(Arc::new(Base { pieces: pieces.clone(), from: 0 }));
        (chain.rooted, chain.complete_to, chain.covered_before) = (pieces, Some(root.cut), root.covered);
        Ok(())
    }

    /// False if a leader that did not continue them has abandoned one of these objects.
    async fn are_open(&self, mut objects: BTreeSet<ObjectId>) -> Result<bool, Trouble> {
        while let Some(wanted) = objects.first().copied() {
            let mut first = wanted;
            for (id, object) in self.next_objects(&mut first).await?.unwrap_or_default() {
                if object.state == ObjectState::Open {
                    objects.remove(&id);
                }
            }
            if objects.contains(&wanted) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Uploads a backup whenever the chain has no base, or has outgrown it.
    pub(super) async fn renew_bases(&self) -> Result<Infallible, MustNotWrite> {
        loop {
            let is_wanted = {
                let chain = self.chain();
                chain.is_whole && (chain.base.is_none() || chain.wants_backup)
            };
            if !is_wanted {
                self.points.wants_backup.notified().await;
            } else if !self.back_up().await? {
                let why = "cannot read the metadata for a backup";
                self.judge::<()>(Task::Backup, Err(Trouble::Passing(why.into())))?;
                self.sleep(crate::sync::RETRY).await;
            }
        }
    }

    /// Returns false if the rows cannot be read.
    async fn back_up(&self) -> Result<bool, MustNotWrite> {
        let (from, restarts) = {
            let chain = self.chain();
            (chain.end, chain.restarts)
        };
        // The backup must contain every change that the stream has before `from`.
        self.persist(Task::Backup, || self.barrier()).await?;
        let (mut parts, mut backup) = (self.parts.source.backup(), Vec::new());
        let (mut full, mut piece, mut is_last) = (Vec::new(), Vec::new(), false);
        while !is_last {
            let Some(part) = parts.recv().await else { return Ok(false) };
            is_last = part.is_empty();
            piece.extend(part);
            if piece.len() >= PIECE || is_last && !piece.is_empty() {
                full.push(std::mem::take(&mut piece));
            }
            if is_last || full.len() == AT_ONCE {
                backup.extend(self.store_pieces(Task::Backup, std::mem::take(&mut full)).await?);
            }
            if self.chain().restarts != restarts {
                return Ok(true);
            }
        }
        let backup_bytes = backup.iter().map(|piece| piece.bytes).sum();
        let base = Base { pieces: Pieces { backup, backup_bytes, ..Pieces::default() }, from };
        let (mut chain, mut stats) = (self.chain(), self.stats());
        (chain.base, chain.wants_backup) = (Some(Arc::new(base)), false);
        stats.roots_wanted = stats.roots_wanted.max(1);
        Ok(true)
    }
}

/// The objects of a root that a later root can name, each with its copy; `None` for a root of release 0.2.
fn continued_pairs(root: &RecoveryPoint) -> Option<Vec<[ObjectId; 2]>> {
    let count = root.base.len() + root.changes.len().checked_sub(root.places?)?;
    let pairs: Vec<_> =
        root.pairs().take(count).map(|(one, other)| [ObjectId(one), ObjectId(other)]).collect();
    (pairs.len() == count).then_some(pairs)
}
