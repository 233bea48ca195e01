//! Starts or resumes a draft, and runs its passes.

use std::collections::BTreeSet;

use backup_format::{Listed, Manifest, ManifestName, PackList, Reader, SeriesId, VolumeManifest};
use namespace::{Answer, Query, VolumeInfo};
use types::VolumeId;

use super::builder::Builder;
use super::draft::{Basis, Draft, History, Pass, Previous};
use super::rebuild::{self, Reuse};
use super::row::{self, Row, Stage};
use super::source::Source;
use super::stock::Intact;
use super::{Warning, Worker, checkpoints};
use crate::{Error, ErrorKind};

/// The most missing backups that a manifest names.
const MISSING_MAX: usize = 256;

/// `None` if the object is missing or corrupt.
pub(super) fn unless_damaged<T>(result: Result<T, backup_format::Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => Ok(Some(result?)),
    }
}

impl Worker<'_> {
    /// Leads the row to the stage `Publishing` or `Leaving`. It looks at the target first, so that an outage causes no snapshots.
    pub(super) async fn write(
        self,
        row: &mut Row<'_>,
        series: SeriesId,
        is_index_damaged: bool,
    ) -> Result<(), Error> {
        let (listed, reader) =
            (self.repository.manifests(Some(series)).await?, self.repository.reader(series));
        if listed.iter().any(|one| one.name.id.number >= row.next_number()) {
            return row.leave(None, Warning::ForeignWriter(series)).await;
        }
        let mut previous = None;
        if let Some(name) = row.note.newest.map(|newest| newest.name) {
            let Some(manifest) = unless_damaged(self.repository.manifest(&name).await)? else {
                return row.leave(None, Warning::ManifestLost(series)).await;
            };
            let packs = unless_damaged(reader.pack_list(&manifest.packs).await)?;
            previous =
                Some(Previous { name, history: History::of(&manifest).unwrap_or_default(), manifest, packs });
        }
        let intact =
            self.intact_packs(series, previous.as_ref().and_then(|previous| previous.packs.as_ref())).await?;
        let resumed = if is_index_damaged { None } else { self.resume(row, &reader, &intact).await? };
        let (mut draft, packs) = match resumed {
            Some(resumed) => resumed,
            None => {
                // Without a checkpoint, an older point has no advantage over a new one.
                row.abandon().await?;
                row.snapshot().await?;
                let is_whole =
                    |previous: &Previous| previous.packs.as_ref().is_some_and(|all| intact.has_all(all));
                let is_damaged = is_index_damaged || !previous.as_ref().is_none_or(is_whole);
                self.begin(row, series, previous.as_ref(), &listed, is_damaged).await?
            }
        };
        draft.history.hidden_packs += intact.hidden;
        let mut builder = Builder::new(self, row, reader.clone(), draft, packs);
        let result = self.run_passes(&mut builder, &reader, previous.as_ref(), &intact).await;
        if let Err(error) = &result {
            builder.salvage(error).await;
        }
        if let Err(error) = self.repository.report_met_damage(None).await {
            tracing::warn!(%error, "cannot record the corrupt packs that a backup has met");
        }
        result
    }

    /// The draft of the pending point and its packs, if all of them are still there.
    async fn resume(
        self,
        row: &Row<'_>,
        reader: &Reader,
        intact: &Intact,
    ) -> Result<Option<(Draft, PackList)>, Error> {
        let (Some(Stage::Copying { checkpoint }), Some(pending)) = (&row.note.stage, &row.plan.pending)
        else {
            return Ok(None);
        };
        let content = checkpoints::load(self.repository, checkpoint).await?;
        let draft = content.and_then(|content| serde_json::from_slice::<Draft>(&content).ok());
        let Some(draft) = draft.filter(|draft| draft.is_of(pending)) else { return Ok(None) };
        let packs = unless_damaged(reader.pack_list(&draft.manifest.packs).await)?;
        Ok(packs.filter(|packs| intact.has_all(packs)).map(|packs| (draft, packs)))
    }

    /// A new draft of the pending point, and the packs that it inherits.
    async fn begin(
        self,
        row: &Row<'_>,
        series: SeriesId,
        previous: Option<&Previous>,
        listed: &[Listed],
        is_damaged: bool,
    ) -> Result<(Draft, PackList), Error> {
        let (pending, number) = (row.pending()?, row.next_number());
        let mut manifest = Manifest {
            series,
            number,
            full: number,
            time: pending.time.secs().try_into().unwrap_or(0),
            cluster: self.job.cluster.clone(),
            plan: String::from_utf8_lossy(&self.job.plan.name).into(),
            is_manual: self.job.is_manual,
            is_unflushed: !pending.is_flushed,
            ..Manifest::default()
        };
        if let Some(previous) = previous {
            manifest.kept = self.predecessors(previous, listed).await?;
        }
        let mut volumes = Vec::new();
        for member in &row.members {
            let (volume, Some(then)) = (&member.volume, &member.pending) else { continue };
            volumes.push(volume.id);
            manifest.volumes.push(VolumeManifest {
                name: String::from_utf8_lossy(&then.name).into(),
                size: then.size,
                used: then.used,
                inodes: volume.inodes,
                next_ino: then.next_ino.0,
                is_encrypted: then.is_encrypted,
                options: volume.options.values(),
                path_policies: self.path_policies(volume).await?,
                claim: self.job.claims.get(&volume.id).cloned(),
                ..VolumeManifest::default()
            });
        }
        let basis = previous.zip(row.base()).map(|(previous, base)| Basis { previous, base, is_damaged });
        let mut draft = Draft::new(pending.id, manifest, &volumes, basis, self.tuning.rebuild_min_bytes);
        let reason =
            row.series.as_ref().and_then(|series| series.reason.clone()).filter(|_| previous.is_none());
        draft.history.warnings.extend(reason.into_iter().chain(is_damaged.then_some(Warning::Repaired)));
        if let Some(previous) = previous {
            draft.history.departures =
                self.keep_last_backups(previous, previous.volumes_beyond(pending)).await?;
        }
        let inherited =
            previous.filter(|_| draft.manifest.full != number).and_then(|previous| previous.packs.clone());
        Ok((draft, inherited.unwrap_or_default()))
    }

    /// The backups that the next manifest names. Those that are gone without a mark stay, so that a verification reports them.
    async fn predecessors(self, previous: &Previous, listed: &[Listed]) -> Result<Vec<ManifestName>, Error> {
        let listed: BTreeSet<_> = listed.iter().map(|one| one.name).collect();
        let (mut names, mut gone) = (vec![previous.name], Vec::new());
        for name in &previous.manifest.kept {
            // Expiry trusts these names, so a short listing must not shorten them.
            let exists = listed.contains(name) || self.exists(name).await?;
            if exists { names.push(*name) } else { gone.push(*name) }
        }
        if !gone.is_empty() {
            let marks = self.repository.marks_trusting(previous.name.id.series, &listed).await?;
            let missing = gone.into_iter().filter(|name| !marks.standing(name).is_ended());
            names.extend(missing.rev().take(MISSING_MAX));
        }
        names.sort();
        Ok(names)
    }

    /// A volume's path policies as text. A restore only lists them.
    async fn path_policies(self, volume: &VolumeInfo) -> Result<Vec<String>, Error> {
        let (service, mut lines) = (&self.site.service, Vec::new());
        if volume.options.paths.generation == 0 {
            return Ok(lines);
        }
        let rows = service.read(namespace::row_of_path_policies(volume.id)).await?.into_rows()?;
        let policies =
            namespace::path_policies(&rows).map_err(|error| Error::new(ErrorKind::Unavailable, error))?;
        for (ino, policy) in policies {
            if let Answer::Bytes(path) = service.read(Query::Path { volume: volume.id, ino }).await? {
                lines.push(format!("{}: {policy}", String::from_utf8_lossy(&path)));
            }
        }
        Ok(lines)
    }

    async fn run_passes(
        self,
        builder: &mut Builder<'_, '_>,
        reader: &Reader,
        previous: Option<&Previous>,
        intact: &Intact,
    ) -> Result<(), Error> {
        let mut reuse = None;
        if let Some(previous) =
            previous.filter(|_| builder.draft.passes.iter().any(|(_, pass)| *pass == Pass::Rebuild))
        {
            reuse = Some(Reuse::survey(reader, previous, intact).await?);
        }
        while let Some(&(at, pass)) = builder.draft.passes.front() {
            let (row, draft) = (&*builder.row, &builder.draft);
            let history = &draft.history.volumes[at];
            let member = row.members.iter().find(|member| member.volume.id == VolumeId(history.id));
            let volume = &member.ok_or_else(row::fenced)?.volume;
            let old_root = previous.and_then(|previous| previous.root(history.id));
            let source = Source {
                worker: self,
                volume: volume.id,
                extents: self.site.extents(volume, None).await?,
                pass,
                base: row.base().map(|base| base.id),
                pending: draft.point,
                old: reader.index(old_root),
                reuse: reuse.as_ref().filter(|_| pass == Pass::Rebuild),
            };
            let pages = match pass {
                Pass::Retry => source.gaps(&reader.index(draft.manifest.volumes[at].root), &history.suspects),
                _ => source.pages(draft.cursor.clone()),
            };
            source.copy(pages, builder).await?;
            let index = builder.apply().await?;
            if pass == Pass::Rebuild && rebuild::differ(&source.old, &index).await? {
                builder.draft.distrust_volume();
            } else {
                builder.draft.next_pass();
            }
        }
        builder.seal().await
    }
}
