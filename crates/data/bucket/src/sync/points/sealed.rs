//! Pieces of metadata. Each is stored as two objects, so that the loss of one costs no recovery point.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use namespace::{BucketChange, ObjectState};
use object::ObjectError;
use types::{Backoff, ObjectId, VolumeId};

use crate::changes::PIECE;
use crate::objects::{self, ROOTS, Slot};
use crate::sync::ownership::Held;
use crate::sync::{MustNotWrite, RETRY, Shared, Task, Trouble};

/// The pieces that one task gathers before it uploads them.
pub(super) const AT_ONCE: usize = 4;

/// Concurrent uploads are limited to the bytes that the link has recently carried in this time. On a slow link, many large PUTs
/// at once would all time out.
const ROUND: Duration = Duration::from_secs(4);

/// A part of a backup or of the changes. Its objects stay open until it is dropped.
pub(super) struct Piece {
    /// The object, and then its copy.
    pub(super) held: Vec<Held>,
    /// The stored size of one of them.
    pub(super) bytes: u64,
}

impl Piece {
    pub(super) fn objects(&self) -> impl Iterator<Item = u64> {
        self.held.iter().map(|held| held.id.0)
    }
}

/// How often each piece and each root is stored.
pub(super) fn copies() -> usize {
    if planted_bugs::is(planted_bugs::Bug::OneCopyOfMetadata) { 1 } else { 2 }
}

impl Shared {
    /// Repeats a step until it succeeds, with growing pauses. Fails only if the prefix must not be written.
    pub(super) async fn persist<T, F>(
        &self,
        task: Task,
        mut step: impl FnMut() -> F,
    ) -> Result<T, MustNotWrite>
    where
        F: Future<Output = Result<T, Trouble>>,
    {
        let mut backoff = Backoff::new(RETRY / 4, RETRY.max(self.parts.settings.rpo / 4));
        loop {
            let outcome = step().await;
            if let Some(done) = self.judge(task, outcome)? {
                return Ok(done);
            }
            self.sleep(backoff.next_pause()).await;
        }
    }

    /// Uploads pieces, however long that takes. Returns them in the same order.
    pub(super) async fn store_pieces(
        &self,
        task: Task,
        contents: Vec<Vec<u8>>,
    ) -> Result<Vec<Arc<Piece>>, MustNotWrite> {
        let (total, mut stored, mut budget) = (contents.len() * copies(), Vec::new(), PIECE);
        while stored.len() < total {
            let (began, mut uploads, mut bytes) = (self.elapsed(), Vec::new(), 0);
            for object in stored.len()..total {
                let content = &contents[object / copies()];
                bytes += content.len();
                if bytes > budget && !uploads.is_empty() {
                    break;
                }
                uploads.push(self.store_object(task, content));
            }
            let round = try_join_all(uploads).await?;
            let sent: u64 = round.iter().map(|(_, bytes)| bytes).sum();
            let took = self.elapsed().saturating_sub(began).as_millis().max(1);
            budget = usize::try_from(u128::from(sent) * ROUND.as_millis() / took).unwrap_or(usize::MAX);
            stored.extend(round);
        }
        let (mut stored, mut pieces) = (stored.into_iter(), Vec::new());
        for _ in &contents {
            let (held, sizes): (Vec<Held>, Vec<u64>) = stored.by_ref().take(copies()).unzip();
            pieces.push(Arc::new(Piece { held, bytes: sizes[0] }));
        }
        Ok(pieces)
    }

    /// A failed PUT is repeated under the same name, so an outage or a full bucket leaves no garbage.
    async fn store_object(&self, task: Task, content: &[u8]) -> Result<(Held, u64), MustNotWrite> {
        let held = self.persist(task, || self.begin(VolumeId(0))).await?;
        let name = self.parts.bucket.name(held.id);
        let (sealed, mut is_late) = (self.parts.key.seal(&name, content), false);
        self.persist(task, || self.put_sealed(&name, sealed.clone(), std::mem::replace(&mut is_late, true)))
            .await?;
        Ok((held, sealed.len() as u64))
    }

    /// `is_late`: the object got its row some time ago, so another leader or installation may have taken over and deleted it.
    async fn put_sealed(&self, name: &str, sealed: Vec<u8>, is_late: bool) -> Result<(), Trouble> {
        if is_late {
            self.barrier().await?;
            self.confirm_owner().await?;
        }
        Ok(self.parts.bucket.store.put(name, sealed).await?)
    }

    /// Writes a missing or damaged object with metadata again from its copy, which repairs every root that names it. If that
    /// is impossible, returns false and has the roots replaced, after a new backup if later roots would need the object too.
    pub(in crate::sync) async fn replace_lost(&self, id: ObjectId) -> Result<bool, Trouble> {
        if let Some(content) = self.read_copy(id).await?
            && self.may_rewrite(id).await?
        {
            let name = self.parts.bucket.name(id);
            self.put_sealed(&name, self.parts.key.seal(&name, &content), true).await?;
            tracing::warn!(object = name, "restored a lost object with metadata from its copy");
            return Ok(true);
        }
        self.replace_roots_naming(id);
        // The next leader must not continue these roots, even if the new backup does not end before it takes over.
        self.change(BucketChange::Abandon { objects: vec![id] }).await?;
        Ok(false)
    }

    fn replace_roots_naming(&self, id: ObjectId) {
        let (mut chain, mut stats) = (self.chain(), self.stats());
        stats.roots_wanted = ROOTS;
        if chain.needs(id.0) {
            tracing::error!(object = %id, "metadata in the bucket is lost; uploading a new backup");
            chain.restart();
            (stats.has_last_cut, stats.current_at) = (false, None);
            self.points.wants_backup.notify_one();
        }
    }

    /// The content of the object's copy; `None` if no root names one, or it is lost too.
    async fn read_copy(&self, id: ObjectId) -> Result<Option<Vec<u8>>, Trouble> {
        let (bucket, key) = (&self.parts.bucket, &self.parts.key);
        let copy = objects::roots(bucket.store.as_ref(), key).await?.iter().find_map(|slot| match slot {
            Slot::Root(root) if root.cluster == bucket.cluster => root.copy_of(id.0),
            _ => None,
        });
        let Some(name) = copy.map(|copy| bucket.name(ObjectId(copy))) else { return Ok(None) };
        match bucket.store.get(&name, None).await {
            Err(error @ ObjectError::Unavailable(_)) => Err(error.into()),
            stored => Ok(stored.ok().and_then(|stored| key.open(&name, stored))),
        }
    }

    /// Whether a PUT of the object, even a late one, arrives before its DELETE.
    async fn may_rewrite(&self, id: ObjectId) -> Result<bool, Trouble> {
        let found = self.look_up(namespace::objects_from(id, 1)).await?;
        let margin = (self.parts.settings.grace / 4).as_secs();
        Ok(found.first().is_some_and(|(first, object)| {
            let is_recent = self.parts.clock.now().unix_secs() < object.since.unix_secs() + margin;
            *first == id && (object.state == ObjectState::Open || is_recent)
        }))
    }
}
