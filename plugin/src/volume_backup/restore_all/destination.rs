//! Begins and follows restores: into claims on Kubernetes, and into volumes elsewhere.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use backup_format::order::series;
use operator::restore::{Batch, Choices, Origin, Stage, Started};
use status::volume::VolumeReport;
use status::volume_backup::{
    BackedUpVolume, BackupEntry, RestoreReport, RestoreSpec, RestoreState, VolumeBackupRequest,
};
use types::VolumeOptions;

use super::{Item, State};
use crate::args::RestoreAllArgs;
use crate::server::Server;
use crate::text::sentence;
use crate::volume;
use crate::volume_backup::choice::find;
use crate::volume_backup::restore::{outcome, restore_in};
use crate::volume_backup::source::{Filter, Source, ask_again};
use crate::volume_backup::{ask, report};

/// How long Kubernetes may take to bind a claim, while it has many to bind.
const BINDING_MAX: Duration = Duration::from_secs(600);

/// Where the volumes are restored.
pub(super) struct Destination<'a> {
    server: &'a Server,
    source: &'a Source,
    args: &'a RestoreAllArgs,
    /// `None` outside Kubernetes.
    claims: Option<Batch>,
}

/// A restore that runs.
#[derive(Debug)]
pub(super) struct Begun {
    /// The name of the new volume.
    volume: String,
    claim: Option<Started>,
    /// Since when only the binding of its claim remains.
    copied: Option<Instant>,
}

/// The running restores at one moment.
#[derive(Default)]
pub(super) struct Seen {
    /// By the name of the new volume.
    stages: BTreeMap<String, Stage>,
    /// What they have copied so far.
    pub copied_bytes: u64,
    /// Why one of them waits, if none is copying.
    pub obstacle: Option<String>,
}

/// The earlier restore whose backup a group must use too. `latest` may mean a newer backup by now, and a database must not get its log
/// from another instant. A finished restore counts only if the chosen backup still has the volume that it was restored from.
pub(super) fn continued<'a>(
    chosen: &BackupEntry,
    origins: &'a [Option<Origin>],
    has_unique_names: bool,
) -> Option<&'a Origin> {
    origins.iter().flatten().find(|origin| {
        let is_same_series = origin.backup.split('-').next() == Some(series(chosen));
        let is_same_volume = find(chosen, &origin.volume).is_some() && (has_unique_names || is_same_series);
        origin.backup != chosen.id && (!origin.is_done || is_same_volume)
    })
}

impl<'a> Destination<'a> {
    pub(super) async fn open(
        server: &'a Server,
        source: &'a Source,
        args: &'a RestoreAllArgs,
    ) -> anyhow::Result<Destination<'a>> {
        let Some(tunnel) = server.kubernetes() else {
            ensure!(!args.claim.is_given(), "--to-namespace and --storage-class apply only on Kubernetes");
            return Ok(Destination { server, source, args, claims: None });
        };
        let choices = Choices {
            namespace: args.claim.to_namespace.clone(),
            storage_class: args.claim.storage_class.clone(),
            unencrypted: args.unencrypted,
            dry_run: args.dry_run,
            ..Choices::default()
        };
        let claims = Batch::new(tunnel.client().await?, tunnel.namespace(), choices);
        Ok(Destination { server, source, args, claims: Some(claims) })
    }

    /// Begins the restores of items that have the same backup, or fails them all.
    pub(super) async fn begin<'b>(&self, mut group: Vec<Item<'b>>) -> Vec<Item<'b>> {
        if let Err(error) = self.try_begin(&mut group).await {
            group.iter_mut().for_each(|item| item.end(State::Failed, sentence(&error)));
        }
        group
    }

    async fn try_begin(&self, group: &mut [Item<'_>]) -> anyhow::Result<()> {
        let Some((chosen, _)) = group.first().and_then(|item| item.source) else { return Ok(()) };
        let mut origins = Vec::new();
        for item in group.iter() {
            if let Some((_, volume)) = item.source {
                origins.push(self.origin(volume).await?);
            }
        }
        // With a time, the choice does not change, so another source is a conflict.
        let is_open = self.args.at.is_none();
        let is_done = |origin: &Origin| origin.is_done && (is_open || origin.backup == chosen.id);
        if origins.iter().all(|origin| origin.as_ref().is_some_and(is_done)) {
            for (item, origin) in group.iter_mut().zip(origins.into_iter().flatten()) {
                if origin.backup != chosen.id {
                    (item.backup, item.taken, item.used_bytes) = (Some(origin.backup), None, None);
                }
                item.end(State::Restored, "by an earlier command".to_owned());
            }
            return Ok(());
        }
        let earlier = match continued(chosen, &origins, self.claims.is_some()).filter(|_| is_open) {
            Some(origin) => Some(self.backup_of(origin).await?),
            None => None,
        };
        let (backup, mut volumes) = (earlier.as_ref().unwrap_or(chosen), Vec::new());
        for item in group.iter_mut() {
            let volume = find(backup, &item.name).with_context(|| {
                format!(
                    "an earlier command has begun to restore backup {}, which lacks {}",
                    backup.id, item.name
                )
            })?;
            item.show_source(backup, volume);
            if earlier.is_some() {
                item.note =
                    Some(format!("an earlier command chose this backup; the latest is {}", chosen.id));
            }
            volumes.push(volume);
        }
        let all = self.start(backup, &volumes, &origins).await?;
        for ((item, begun), origin) in group.iter_mut().zip(all).zip(&origins) {
            if self.claims.is_none() && begun.volume != item.name {
                let note = format!("as volume {}, because {} exists", begun.volume, item.name);
                item.note = Some(item.note.take().map_or(note.clone(), |other| format!("{note}; {other}")));
            }
            if origin.as_ref().is_some_and(|origin| origin.is_done) {
                item.end(State::Restored, "by an earlier command".to_owned());
            } else if !self.args.dry_run {
                (item.state, item.begun) = (State::Restoring, Some(begun));
            }
        }
        Ok(())
    }

    /// The earlier restore that has taken the name of this volume or its claim.
    async fn origin(&self, saved: &BackedUpVolume) -> anyhow::Result<Option<Origin>> {
        if let Some(claims) = &self.claims {
            return claims.origin(saved).await;
        }
        self.origin_of(&self.new_name(&saved.name).await?).await
    }

    /// The name that a volume gets outside Kubernetes. Every new `up` has its own volume `default`.
    async fn new_name(&self, saved: &str) -> anyhow::Result<String> {
        let is_taken = saved == "default"
            && self.origin_of(saved).await?.is_none()
            && volume::find(self.server, saved).await?.is_some();
        Ok(if is_taken { format!("{saved}-restored") } else { saved.to_owned() })
    }

    /// The restore that has created the volume with this name, or is about to.
    async fn origin_of(&self, name: &str) -> anyhow::Result<Option<Origin>> {
        let Some(RestoreReport { spec, state, volume_id, .. }) = self.record(name).await? else {
            return Ok(None);
        };
        let is_done = state == RestoreState::Done;
        let is_replaced = |volume: VolumeReport| volume_id.is_some_and(|id| id != volume.id);
        if state == RestoreState::Failed
            || (is_done && volume::find(self.server, name).await?.is_none_or(is_replaced))
        {
            return Ok(None);
        }
        let (target, volume) = (spec.target.unwrap_or_default(), spec.volume.unwrap_or(spec.name));
        Ok(Some(Origin { target, backup: spec.backup, volume, is_done }))
    }

    /// The leader's record of the restore into this volume.
    async fn record(&self, name: &str) -> anyhow::Result<Option<RestoreReport>> {
        let answer =
            ask_again(self.server, VolumeBackupRequest::ShowRestore { name: name.to_owned() }).await?;
        answer.ok().map(restore_in).transpose()
    }

    async fn backup_of(&self, origin: &Origin) -> anyhow::Result<BackupEntry> {
        let found = self.source.backups(Filter { backup: Some(&origin.backup), ..Filter::default() }).await?;
        found.backups.into_iter().find(|backup| backup.target == origin.target).with_context(|| {
            format!(
                "an earlier command has begun to restore backup {}, which is gone; delete what it has restored",
                origin.backup
            )
        })
    }

    /// Checks all volumes, and then begins what is missing.
    async fn start(
        &self,
        backup: &BackupEntry,
        volumes: &[&BackedUpVolume],
        origins: &[Option<Origin>],
    ) -> anyhow::Result<Vec<Begun>> {
        if let Some(claims) = &self.claims {
            let begun = |one: Started| Begun { volume: one.volume.clone(), claim: Some(one), copied: None };
            return Ok(claims.start(backup, volumes).await?.into_iter().map(begun).collect());
        }
        let (mut missing, mut begun) = (Vec::new(), Vec::new());
        for (saved, origin) in volumes.iter().zip(origins) {
            let name = self.new_name(&saved.name).await?;
            let is_taken = match origin {
                Some(origin) => origin.backup != backup.id || origin.volume != saved.name,
                None => volume::find(self.server, &name).await?.is_some(),
            };
            ensure!(
                !is_taken,
                "volume {name} exists, and a restore replaces no volume; delete it, or use `backup restore {}` with --volume and --as",
                backup.id
            );
            missing.extend((origin.is_none() && !self.args.dry_run).then(|| (name.clone(), &saved.name)));
            begun.push(Begun { volume: name, claim: None, copied: None });
        }
        for (name, saved) in missing {
            let unencrypted =
                self.args.unencrypted.then(|| (VolumeOptions::ENCRYPTION.to_owned(), "none".to_owned()));
            let spec = RestoreSpec {
                name,
                target: Some(backup.target.clone()),
                backup: backup.id.clone(),
                volume: Some(saved.clone()),
                options: unencrypted.into_iter().collect(),
                allow_unencrypted: self.args.unencrypted,
                ..RestoreSpec::default()
            };
            ask(self.server, VolumeBackupRequest::Restore(spec)).await?;
        }
        Ok(begun)
    }

    /// Asks how far the running restores have come.
    pub(super) async fn look(&self, items: &[Item<'_>]) -> anyhow::Result<Seen> {
        let running = items.iter().filter(|item| item.state == State::Restoring);
        let running = Vec::from_iter(running.filter_map(|item| item.begun.as_ref()));
        let restores = report(self.server).await?.restores;
        let restores = BTreeMap::from_iter(restores.iter().map(|one| (one.spec.name.as_str(), one)));
        let mut seen = Seen::default();
        if let Some(claims) = &self.claims {
            let started = Vec::from_iter(running.iter().filter_map(|begun| begun.claim.as_ref()));
            seen.stages = claims.stages(&started).await?;
        }
        let mut is_copying = false;
        for Begun { volume, .. } in running {
            let restore = restores.get(volume.as_str()).copied();
            if self.claims.is_none() {
                // The status has only the latest of those that have ended.
                let stage = match restore {
                    Some(restore) => stage(Some(restore)),
                    None => stage(self.record(volume).await?.as_ref()),
                };
                seen.stages.insert(volume.clone(), stage);
            }
            match (seen.stages.get(volume), restore) {
                (Some(Stage::Copying(_)), Some(restore)) if restore.state == RestoreState::Running => {
                    seen.copied_bytes += restore.progress.done_bytes;
                    is_copying = true;
                }
                (Some(Stage::Copying(Some(why))), _) if seen.obstacle.is_none() => {
                    seen.obstacle = Some(format!("{volume}: {why}"));
                }
                _ => {}
            }
        }
        Ok(Seen { obstacle: seen.obstacle.filter(|_| !is_copying), ..seen })
    }

    /// Ends the items whose restores have ended.
    pub(super) async fn update(&self, items: &mut [Item<'_>], seen: &Seen) -> anyhow::Result<()> {
        for item in items.iter_mut().filter(|item| item.state == State::Restoring) {
            let Some(begun) = &mut item.begun else { continue };
            match seen.stages.get(&begun.volume) {
                Some(Stage::Done) => {
                    // It only adds notes, such as the options that this cluster could not keep.
                    if let Ok(Some(restore)) = self.record(&begun.volume).await {
                        outcome(&restore)?;
                    }
                    item.state = State::Restored;
                }
                Some(Stage::Failed(why)) => item.end(State::Failed, why.clone()),
                Some(Stage::Binding(why)) => {
                    let copied = *begun.copied.get_or_insert_with(Instant::now);
                    if copied.elapsed() > BINDING_MAX {
                        item.end(State::Failed, why.clone());
                    }
                }
                Some(Stage::Copying(_)) | None => {}
            }
        }
        Ok(())
    }
}

fn stage(restore: Option<&RestoreReport>) -> Stage {
    match restore {
        None => Stage::Failed("the restore was canceled".to_owned()),
        Some(RestoreReport { state: RestoreState::Done, .. }) => Stage::Done,
        Some(RestoreReport { state: RestoreState::Failed, message, .. }) => {
            Stage::Failed(message.clone().unwrap_or_default())
        }
        Some(RestoreReport { message, .. }) => Stage::Copying(message.clone()),
    }
}
