//! Recovery points.
//!
//! 1. A cut takes the rows that have changed, and notes the extents that they need and the bucket lacks. Reclaim spares those.
//! 2. The rows and the extents are uploaded, and then the places of the extents.
//! 3. A root names the backup and all changes since.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use namespace::BucketChange;
use types::VolumeId;

use super::ownership::Held;
use super::{IDLE, RETRY, Shared, Task, Trouble};
use crate::changes::{self, Located, PIECE};
use crate::objects::{self, FORMAT, Root, Slot};
use crate::{locked, seconds};

/// A new backup is taken when the changes are more objects than this, or outweigh both the backup and this many bytes.
const CHANGES_MAX: usize = 2_048;
const CHANGED_BYTES_MIN: u64 = 1 << 20;

/// A cut is given up when no upload has succeeded for so long, or for the recovery point objective.
const STALLED: Duration = Duration::from_secs(120);

/// A backup, and the changes since.
#[derive(Default)]
struct Chain {
    base: Vec<Held>,
    base_bytes: u64,
    changes: Vec<Held>,
    changed_bytes: u64,
    /// Changes that are not uploaded yet.
    unsent: VecDeque<Vec<u8>>,
}

/// Ends the cut when it is dropped, which frees the extents that it has spared.
struct OpenCut<'a>(&'a Shared);

impl Drop for OpenCut<'_> {
    fn drop(&mut self) {
        self.0.feed().cut = None;
    }
}

impl Shared {
    /// Whether the last root has every change.
    pub(super) fn is_current(&self) -> bool {
        let has_last_cut = self.figures().has_last_cut;
        has_last_cut && !self.feed().is_dirty
    }

    pub(super) async fn make_points(&self) -> Result<Infallible, String> {
        let (mut chain, mut slots, mut due) = (None, Vec::new(), self.elapsed());
        self.figures().has_last_cut = false;
        loop {
            let (now, is_current) = (self.elapsed(), self.is_current());
            let (is_wanted, is_hurried) = {
                let mut figures = self.figures();
                figures.current_at = if is_current { Some(now) } else { figures.current_at };
                (!is_current || figures.roots_wanted > 0, figures.is_hurried)
            };
            if !is_wanted || now < due && !is_hurried {
                self.sleep(IDLE).await;
                continue;
            }
            match self.judge(Task::Point, self.make_point(&mut chain, &mut slots).await)? {
                Some(()) => due = now + self.parts.settings.rpo / 2,
                None => self.sleep(RETRY).await,
            }
        }
    }

    /// `slots` has the cut of each root, as far as this leader knows.
    async fn make_point(&self, chain: &mut Option<Chain>, slots: &mut Vec<u64>) -> Result<(), Trouble> {
        let (bucket, key) = (&self.parts.bucket, &self.parts.key);
        if slots.is_empty() || std::mem::take(&mut self.figures().are_roots_stale) {
            let cut = |slot| {
                if let Slot::Root(Root { cut, cluster, .. }) = slot
                    && cluster == bucket.cluster
                {
                    cut
                } else {
                    0
                }
            };
            *slots = objects::roots(bucket.store.as_ref(), key).await?.into_iter().map(cut).collect();
        }
        let is_recording = self.feed().is_recording();
        chain.take_if(|chain| {
            !is_recording
                || chain.changes.len() > CHANGES_MAX
                || chain.changed_bytes > chain.base_bytes.max(CHANGED_BYTES_MIN)
        });
        let chain = match chain {
            Some(chain) => chain,
            None => chain.insert(self.back_up().await?),
        };
        self.send_changes(chain).await?;
        let covered = self.await_searches().await;

        self.change(BucketChange::Cut).await?;
        let cut = self.look_up(namespace::bucket_counters()).await?.cut();
        let (began, time, _open) = (self.elapsed(), seconds(self.parts.clock.now()), OpenCut(self));
        self.figures().has_last_cut = false;
        let (covered, rows) = {
            // A volume may have stopped being covered meanwhile.
            let known = locked(&self.covered);
            let covered: BTreeSet<VolumeId> = covered
                .into_iter()
                .filter(|volume| known.iter().any(|known| known.contains(volume)))
                .collect();
            let rows = self.feed().begin_cut(&covered);
            (covered, rows.ok_or(Trouble::Passing("the metadata changes faster than it is uploaded".into()))?)
        };
        chain.unsent.extend(changes::encode(rows, &Located::new()));
        self.send_changes(chain).await?;
        self.await_uploads(began).await?;

        let last = self.feed().cut.take().unwrap_or_default();
        let mut places = Vec::new();
        for piece in changes::encode(last.objects, &last.located).iter().filter(|_| !last.located.is_empty())
        {
            places.push(self.put_sealed(piece).await?.0);
        }
        let ids = |objects: &[Held]| objects.iter().map(|held| held.id.0).collect::<Vec<_>>();
        let (base, changes) = (ids(&chain.base), [ids(&chain.changes), ids(&places)].concat());
        let covered = covered.iter().map(|volume| volume.0).collect();
        let root = Root {
            format: FORMAT,
            cluster: bucket.cluster,
            cut,
            time,
            base,
            changes,
            covered,
            ..Root::default()
        };
        self.confirm_owner().await?;
        // A deposed leader fails here. A root that is later than this could name objects that are gone by then.
        self.barrier().await?;
        self.check_age(began)?;
        let oldest = (0..slots.len()).min_by_key(|slot| slots[*slot]).unwrap_or(0);
        // Even if the PUT fails: it may still take effect, and must not replace a newer root then.
        slots[oldest] = cut;
        bucket.put_root(key, oldest, &root).await?;
        let mut figures = self.figures();
        (figures.has_last_cut, figures.current_at) = (true, Some(began));
        figures.roots_wanted = figures.roots_wanted.saturating_sub(1);
        Ok(())
    }

    /// Uploads a backup, to which the feed's changes apply.
    async fn back_up(&self) -> Result<Chain, Trouble> {
        self.feed().record();
        self.barrier().await?;
        let (mut parts, mut chain, mut piece) = (self.parts.source.backup(), Chain::default(), Vec::new());
        loop {
            let part =
                parts.recv().await.ok_or(Trouble::Passing("cannot read the metadata for a backup".into()))?;
            piece.extend_from_slice(&part);
            if part.is_empty() || piece.len() >= PIECE {
                let (held, bytes) = self.put_sealed(&std::mem::take(&mut piece)).await?;
                chain.base.push(held);
                chain.base_bytes += bytes;
            }
            if part.is_empty() {
                return Ok(chain);
            }
        }
    }

    async fn send_changes(&self, chain: &mut Chain) -> Result<(), Trouble> {
        while let Some(piece) = chain.unsent.front() {
            let (held, bytes) = self.put_sealed(piece).await?;
            chain.changes.push(held);
            chain.changed_bytes += bytes;
            chain.unsent.pop_front();
        }
        Ok(())
    }

    /// Uploads an object with metadata. Also returns its size.
    async fn put_sealed(&self, content: &[u8]) -> Result<(Held, u64), Trouble> {
        let held = self.begin(VolumeId(0)).await?;
        let name = self.parts.bucket.name(held.id);
        let sealed = self.parts.key.seal(&name, content);
        let bytes = sealed.len() as u64;
        self.parts.bucket.store.put(&name, sealed).await?;
        Ok((held, bytes))
    }

    /// Waits until the feed knows the extents of all covered volumes, and returns those.
    async fn await_searches(&self) -> BTreeSet<VolumeId> {
        loop {
            let covered = locked(&self.covered).clone();
            match covered.filter(|covered| self.feed().has_searched(covered)) {
                Some(covered) => return covered,
                None => self.sleep(IDLE).await,
            }
        }
    }

    async fn await_uploads(&self, began: Duration) -> Result<(), Trouble> {
        while self.feed().is_waiting() && !planted_bugs::is(planted_bugs::Bug::RootBeforeUploads) {
            self.check_age(began)?;
            let (progress, error) = {
                let figures = self.figures();
                (figures.uploaded_at.max(began), figures.errors.get(&Task::Upload).cloned())
            };
            let patience = if error.is_some() { STALLED.min(self.parts.settings.rpo) } else { STALLED };
            if self.elapsed() > progress + patience {
                return Err(Trouble::Passing(
                    error.unwrap_or("some data cannot be uploaded, because its disks are unavailable".into()),
                ));
            }
            self.sleep(IDLE / 2).await;
        }
        Ok(())
    }

    /// What a cut needs may be deleted a grace period after it has died, so the root must be written well before.
    fn check_age(&self, began: Duration) -> Result<(), Trouble> {
        match self.elapsed() < began + self.parts.settings.grace / 4 {
            true => Ok(()),
            false => Err(Trouble::Passing("data is written faster than it is uploaded".into())),
        }
    }
}
