//! Applies pages to a draft's index, and saves checkpoints.

use std::time::Duration;

use backup_format::{Changes, Content, Entry, Index, Key, PackId, PackList, PackWriter, Reader, Slice};
use namespace::replication::{Gap, Record};

use super::draft::{Draft, Pass, Size};
use super::row::{self, Backup, Row, Stage};
use super::source::Batch;
use super::{Progress, Worker, checkpoints};
use crate::{Error, ErrorKind};

/// Whether the work since the last checkpoint can still be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    /// The changes and the packs are exactly those of the pages before the cursor.
    Consistent,
    /// An upload has failed, or is under way.
    Inconsistent,
    /// No attempt can complete the pending point, because it has a corrupt intent.
    Hopeless,
}

pub(super) struct Builder<'a, 'r> {
    worker: Worker<'a>,
    pub(super) row: &'a mut Row<'r>,
    pub(super) draft: Draft,
    reader: Reader,
    writer: PackWriter,
    /// The changes that are not applied to the index of the first pass yet.
    changes: Changes,
    /// The packs that the row may lead to. No other worker can know of the writer's other packs.
    saved: PackList,
    saved_at: Duration,
    /// The records in the last checkpoint.
    saved_records: u64,
    /// The bytes that earlier attempts have uploaded.
    uploaded_before: u64,
    health: Health,
}

impl<'a, 'r> Builder<'a, 'r> {
    /// `packs` is the list in the draft's manifest.
    pub(super) fn new(
        worker: Worker<'a>,
        row: &'a mut Row<'r>,
        reader: Reader,
        draft: Draft,
        packs: PackList,
    ) -> Self {
        let (id, options) = (draft.manifest.id(), worker.tuning.packs);
        Builder {
            writer: PackWriter::new(worker.repository, id.series, id.number, packs.clone(), options),
            changes: Changes::default(),
            saved: packs,
            saved_at: worker.site.clock.elapsed(),
            saved_records: draft.records,
            uploaded_before: draft.history.uploaded_bytes,
            health: Health::Consistent,
            worker,
            row,
            draft,
            reader,
        }
    }

    /// Adds the next page, or notes why it could not be read.
    pub(super) async fn store(&mut self, batch: Result<Batch, Error>) -> Result<(), Error> {
        if batch.as_ref().is_err_and(|error| error.kind == ErrorKind::Refused) {
            self.health = Health::Hopeless;
        }
        let Batch { records, pieces, reused, next } = batch?;
        self.health = Health::Inconsistent;
        let pieces: Vec<&[u8]> = pieces.iter().map(Vec::as_slice).collect();
        let mut slices = self.writer.write(&pieces).await?.into_iter();
        self.draft.read_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.draft.records += (records.len() + reused.len()) as u64;
        for record in records {
            self.add(record, &mut slices)?;
        }
        for (entry, info) in reused {
            if let Some(slice) = entry.slice() {
                self.writer.adopt(slice.chunk.pack, info);
            }
            self.changes.put(entry);
        }
        (self.draft.cursor, self.health) = (next, Health::Consistent);

        let Worker { site, tuning, report, .. } = self.worker;
        if site.clock.elapsed() >= self.saved_at + tuning.checkpoint_interval {
            self.checkpoint().await?;
        } else if self.changes.bytes() >= tuning.batch_bytes {
            self.apply().await?;
        }
        report(Progress {
            is_rebuilding: self.draft.passes[0].1 == Pass::Rebuild,
            records: self.draft.records,
            read_bytes: self.draft.read_bytes,
            uploaded_bytes: self.uploaded_before + self.writer.uploaded(),
            total_bytes: self.draft.total_bytes,
        });
        Ok(())
    }

    /// `slices` has the places of [`Batch::pieces`].
    fn add(&mut self, record: Record, slices: &mut impl Iterator<Item = Slice>) -> Result<(), Error> {
        let (changes, mut slice) = (&mut self.changes, || slices.next().expect("each piece has a slice"));
        match record {
            Record::Unlink { dir, name } => changes.remove(Key::name(dir, &name)),
            Record::Link { dir, name, ino } => changes.put(Entry::Name { dir, name, ino }),
            Record::Remove { ino } => changes.remove_inode(ino),
            Record::Inode { ino, attributes } => changes.put(Entry::Inode { ino, attributes }),
            Record::Xattr { ino, name, value: Some(value) } => changes.put(Entry::Xattr { ino, name, value }),
            Record::Xattr { ino, name, value: None } => changes.remove(Key::xattr(ino, &name)),
            Record::Inline { ino, bytes } if bytes.is_empty() => changes.remove(Key::inline(ino)),
            Record::Inline { ino, .. } => changes.put(Entry::Inline { ino, data: slice() }),
            Record::Data { ino, offset, len, .. } => {
                changes.put(Entry::Range { ino, offset, len: len.into(), content: Content::Data(slice()) });
            }
            Record::Zero { ino, offset, len, is_allocated: true } => {
                changes.put(Entry::Range { ino, offset, len, content: Content::Allocated });
            }
            Record::Zero { ino, offset, len, is_allocated: false } => {
                changes.punch(ino, offset..offset + len)
            }
            Record::Unreadable(Gap { ino, offset, len }) => {
                changes.put(Entry::Range { ino, offset, len: len.into(), content: Content::Unreadable });
                self.draft.volume().1.suspects.insert(ino);
            }
            Record::DropIntents { ino } => changes.drop_logged(ino),
            Record::Intent { ino, writes } | Record::DecryptedIntent { ino, writes } => {
                for write in writes {
                    self.draft.logged += 1;
                    let (sequence, offset, time, kill_priv) =
                        (self.draft.logged, write.offset, write.time, write.kill_priv);
                    changes.put(Entry::Logged { ino, sequence, offset, time, kill_priv, data: slice() });
                }
            }
            Record::Quota { dir, limits: Some((bytes, inodes)) } => {
                changes.put(Entry::Quota { dir, bytes, inodes })
            }
            Record::Quota { dir, limits: None } => changes.remove(Key::quota(dir)),
            Record::OwnerQuota { owner, limits: Some(limits) } => {
                changes.put(Entry::OwnerQuota { owner, limits })
            }
            Record::OwnerQuota { owner, limits: None } => changes.remove(Key::owner_quota(owner)),
            Record::EncryptedIntent { .. } => {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    "the export has an intent that is still encrypted; report a bug",
                ));
            }
        }
        Ok(())
    }

    /// Applies the changes so far to the index of the first pass, and returns that. All its packs are then durable.
    pub(super) async fn apply(&mut self) -> Result<Index, Error> {
        let mut index = self.reader.index(self.draft.volume().0.root);
        if !self.changes.is_empty() {
            self.health = Health::Inconsistent;
            index = index.apply(std::mem::take(&mut self.changes), &mut self.writer).await?;
            (self.draft.volume().0.root, self.health) = (index.root(), Health::Consistent);
        }
        Ok(index)
    }

    /// Uploads the list of packs, unless the manifest refers to an equal one.
    async fn save_list(&mut self) -> Result<(), Error> {
        if self.writer.packs().len() > self.saved.len() {
            self.draft.manifest.packs = self.writer.save_list().await?;
        }
        self.draft.history.uploaded_bytes = self.uploaded_before + self.writer.uploaded();
        Ok(())
    }

    async fn checkpoint(&mut self) -> Result<(), Error> {
        if !self.draft.passes.is_empty() {
            self.apply().await?;
        }
        self.health = Health::Inconsistent;
        self.save_list().await?;
        let (id, content) = (self.draft.manifest.id(), row::encode(&self.draft));
        let checkpoint = checkpoints::save(self.worker.repository, id, &content).await?;
        self.enter(Stage::Copying { checkpoint }).await?;
        self.saved_records = self.draft.records;
        (self.saved_at, self.health) = (self.worker.site.clock.elapsed(), Health::Consistent);
        Ok(())
    }

    /// Completes the manifest after the last pass, and records it in the row.
    pub(super) async fn seal(&mut self) -> Result<(), Error> {
        let Draft { manifest, history, .. } = &mut self.draft;
        for (volume, history) in manifest.volumes.iter_mut().zip(&mut history.volumes) {
            history.suspects.confirm(&self.reader.index(volume.root), volume).await?;
        }
        self.health = Health::Inconsistent;
        self.save_list().await?;
        let Draft { manifest, history, point, .. } = &mut self.draft;
        if manifest.full == manifest.number {
            history.last_full = Size::of(manifest, self.writer.packs());
        }
        manifest.writer = serde_json::to_value(&*history).expect("all keys are strings");
        let sealed = self.worker.repository.seal_manifest(manifest);
        let backup = Backup { name: sealed.name, point: *point };
        let checkpoint = checkpoints::save(self.worker.repository, sealed.name.id, &sealed.bytes).await?;
        self.enter(Stage::Publishing { backup, checkpoint }).await
    }

    /// Records a stage with a new checkpoint, and deletes the previous checkpoint.
    async fn enter(&mut self, stage: Stage) -> Result<(), Error> {
        // The command may take effect even if it fails, so the packs count as saved from now on.
        self.saved = self.writer.packs().clone();
        let before = self.row.note.stage.clone();
        self.row.enter(stage).await?;
        if let Some(Stage::Copying { checkpoint }) = before {
            checkpoints::remove(self.worker.repository, &checkpoint).await;
        }
        Ok(())
    }

    /// After an error, saves the work since the last checkpoint, or else deletes its packs. Expiry cannot delete them before the
    /// backup is complete, so repeated attempts would otherwise fill the target. Failures only cost space or time.
    pub(super) async fn salvage(mut self, error: &Error) {
        let has_uploaded = self.uploaded_before + self.writer.uploaded() > self.draft.history.uploaded_bytes;
        // A stopped backup keeps its snapshots even without an upload. Otherwise each turn could begin anew.
        let has_progress = self.draft.records > self.saved_records
            || !matches!(self.row.note.stage, Some(Stage::Copying { .. }));
        let is_worth_saving = has_uploaded || has_progress && self.worker.is_stopped();
        let result = match (self.health, error.kind) {
            (Health::Consistent, ErrorKind::Unavailable) if is_worth_saving => self.checkpoint().await,
            (Health::Hopeless, _) => self.row.abandon().await,
            (_, ErrorKind::TargetFull) if self.row.has_shrunk() => self.row.abandon().await,
            _ => Ok(()),
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot save the state of a failed backup");
        }
        let id = self.draft.manifest.id();
        let is_unsaved = |pack: &PackId| pack.number == id.number && !self.saved.contains(*pack);
        let unsaved: Vec<PackId> =
            self.writer.packs().iter().map(|(pack, _)| pack).filter(is_unsaved).collect();
        drop(self.writer);
        for pack in unsaved {
            if let Err(error) = self.worker.repository.store().purge(&pack.object(id.series)).await {
                return tracing::debug!(%error, "cannot delete the packs of a failed backup");
            }
        }
    }
}
