//! Chooses the backup of a claim. No person reads a warning here, so whatever is in doubt makes the claim wait.

use std::time::Duration;

use backup_format::order::{self, Saved};
use k8s_api::BackupSourceSpec;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use status::text::{listed, time};
use status::volume_backup::{
    BackedUpVolume, BackupEntry, BackupList, BackupState, Operation, Outcome, Search, VolumeBackupAnswer,
    VolumeBackupRequest,
};
use types::ByteSize;
use uuid::Uuid;

use crate::metadata_client::MetadataError;
use crate::volume_backup::claims::NAMESPACE_UID;
use crate::volume_backup::service::BackupService;
use crate::workload::Obstacle;

/// How long one page of a listing may take. Without a limit, a bucket that hangs would keep the claims of other targets waiting.
const PAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The claim whose backup is wanted.
pub struct Wanted<'a> {
    pub spec: &'a BackupSourceSpec,
    namespace: &'a str,
    name: &'a str,
    /// `spec.at`, in seconds since 1970.
    until: Option<u64>,
    /// Without a grant, the very namespace whose backups may be used. An earlier one of its name may have been another tenant's.
    pub only_of: Option<ObjectMeta>,
}

/// The backup to restore.
pub struct Chosen<'a> {
    pub saved: Saved<'a>,
    /// What the user should know about it, each part after a semicolon.
    pub note: String,
}

impl<'a> Wanted<'a> {
    pub fn new(
        spec: &'a BackupSourceSpec,
        namespace: &'a str,
        name: &'a str,
    ) -> Result<Wanted<'a>, Obstacle> {
        let past = |text: &str| {
            let at = text.parse::<Timestamp>().ok().filter(|at| *at <= Timestamp::now());
            at.and_then(|at| u64::try_from(at.as_second()).ok()).ok_or_else(|| {
                Obstacle::new(
                    "Invalid",
                    format!("spec.at of the BackupSource, {text}, is not a time in the past"),
                )
            })
        };
        Ok(Wanted { spec, namespace, name, until: spec.at.as_deref().map(past).transpose()?, only_of: None })
    }

    /// `NAMESPACE/CLAIM`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// The claim's volume in a backup. Only the saved claim counts, because a volume's name says nothing about its owner.
    fn volume_in<'b>(&self, backup: &'b BackupEntry) -> Option<&'b BackedUpVolume> {
        backup.volumes.iter().find(|volume| {
            volume
                .claim
                .as_ref()
                .is_some_and(|claim| claim.namespace == self.namespace && claim.name == self.name)
        })
    }

    /// Whether the claim may have this backup of its name. One without a UID belongs to the namespace that existed at its time.
    fn may_have(&self, saved: &Saved<'_>) -> bool {
        let Some(own) = &self.only_of else { return true };
        match saved.volume.claim.as_ref().and_then(|claim| claim.annotations.get(NAMESPACE_UID)) {
            Some(uid) => own.uid.as_ref() == Some(uid),
            None => own.creation_timestamp.as_ref().is_some_and(|created| {
                i64::try_from(saved.time).is_ok_and(|taken| taken > created.0.as_second())
            }),
        }
    }

    /// The backups from which to choose, oldest first.
    pub async fn list(&self, service: &impl BackupService) -> Result<BackupList, Obstacle> {
        let quick =
            Search { name: Some(self.title()), until: self.until, depth: Some(1), ..Search::default() };
        let found = self.search(service, &quick).await?;
        // A label may lack the claim, and the worker counts backups as complete whose damage only the leader knows.
        let thorough = found.backups.iter().all(|backup| self.volume_in(backup).is_none());
        let is_damaged = found.backups.iter().any(|backup| backup.state == BackupState::Damaged);
        if self.spec.backup.is_some() || !thorough && !is_damaged {
            return Ok(found);
        }
        self.search(service, &Search { thorough, depth: None, ..quick }).await
    }

    async fn search(&self, service: &impl BackupService, search: &Search) -> Result<BackupList, Obstacle> {
        let mut all = BackupList::default();
        loop {
            let operation = Operation::List {
                target: Some(self.spec.target.clone()),
                plan: None,
                volume: Some(self.title()),
                backup: self.spec.backup.clone(),
                search: self.spec.backup.is_none().then(|| search.clone()),
                cursor: all.next.take(),
            };
            let page = tokio::time::timeout(PAGE_TIMEOUT, list_page(service, operation)).await;
            let page =
                page.map_err(|_| self.unreadable("timed out"))?.map_err(|error| self.unreadable(error))?;
            all.backups.extend(page.backups);
            all.problems.extend(page.problems);
            all.next = page.next;
            if all.next.is_none() {
                return Ok(BackupList { backups: order::sorted(all.backups), ..all });
            }
        }
    }

    fn unreadable(&self, why: impl std::fmt::Display) -> Obstacle {
        Obstacle::new("Unreadable", format!("cannot list the backups in target {}: {why}", self.spec.target))
    }

    /// The backup to restore, or `None` for an empty volume.
    pub fn choose<'b>(&self, list: &'b BackupList) -> Result<Option<Chosen<'b>>, Obstacle> {
        let timed = order::times(&list.backups).into_iter().zip(&list.backups);
        let (all, foreign): (Vec<Saved<'b>>, Vec<Saved<'b>>) = timed
            .filter_map(|(time, backup)| Some(Saved { time, backup, volume: self.volume_in(backup)? }))
            .partition(|saved| self.may_have(saved));
        // What could not be read may be the newest backup, or the only one.
        if let Some(problem) = list.problems.first().filter(|_| self.spec.backup.is_none() || all.is_empty())
        {
            let readable = all.iter().rfind(|one| one.backup.state == BackupState::Complete);
            let advice = readable.map(|one| format!("; to use {}, name it in spec.backup", one.backup.id));
            return Err(self.unreadable(format_args!("{problem}{}", advice.unwrap_or_default())));
        }
        let (title, target) = (self.title(), &self.spec.target);
        // Not even `emptyIfMissing` applies, because a rebuilt cluster looks just like a new tenant.
        if all.is_empty() && !foreign.is_empty() {
            let namespace = self.namespace;
            let message = format!(
                "the backups of claim {title} are from another namespace that had the name {namespace}; if they are yours, an \
                 administrator can allow them with {{to: {namespace}}} in the restoreGrants of target {target}; if not, create the \
                 claim without dataSourceRef"
            );
            return Err(Obstacle::new("NotGranted", message));
        }
        match &self.spec.backup {
            Some(id) => self.named(id, &all).map(Some),
            None if !all.is_empty() => self.latest(&all).map(Some),
            None if self.spec.empty_if_missing => Ok(None),
            None => Err(Obstacle::new(
                "NoBackup",
                format!(
                    "claim {title} has no backup in target {target}; correct the BackupSource, or set its emptyIfMissing for an \
                     empty volume"
                ),
            )),
        }
    }

    fn named<'b>(&self, id: &str, all: &[Saved<'b>]) -> Result<Chosen<'b>, Obstacle> {
        let (reason, message) = match all {
            // One message for both cases, so that it does not reveal which backups exist.
            [] => (
                "NoBackup",
                format!(
                    "backup {id} does not exist, or has no claim {}; a namespace gets only its own backups, unless spec.namespace \
                     names another and an administrator has granted that",
                    self.title()
                ),
            ),
            [Saved { backup, .. }]
                if !self.spec.partial
                    && matches!(backup.state, BackupState::Partial | BackupState::Damaged) =>
            {
                (
                    "Incomplete",
                    format!("backup {id} is {}; set spec.partial to restore what remains", backup.state),
                )
            }
            [saved] => return Ok(Chosen { saved: *saved, note: String::new() }),
            _ => {
                let ids = listed(all.iter().map(|one| &one.backup.id));
                ("Ambiguous", format!("several backups have the ID {id}; use a full one: {ids}"))
            }
        };
        Err(Obstacle::new(reason, message))
    }

    /// The newest complete one of `all`, which is not empty.
    fn latest<'b>(&self, all: &[Saved<'b>]) -> Result<Chosen<'b>, Obstacle> {
        let is_usable = |one: &&Saved<'b>| {
            one.backup.state != BackupState::Deleted && self.until.is_none_or(|until| one.time <= until)
        };
        let (usable, title) = (Vec::from_iter(all.iter().filter(is_usable).copied()), self.title());
        let undecided = |reason: &'static str, why: String| {
            Err(Obstacle::new(reason, format!("{why}; name a backup in spec.backup of the BackupSource")))
        };
        let Some(&found) = usable.iter().rfind(|one| one.backup.state == BackupState::Complete) else {
            let BackupEntry { id, state, taken, .. } = usable.last().unwrap_or(&all[all.len() - 1]).backup;
            let when =
                self.until.map(|until| format!(" from {} or earlier", time(until))).unwrap_or_default();
            let why = match all.iter().find(|one| one.backup.state == BackupState::Complete) {
                Some(Saved { backup: first, .. }) if usable.is_empty() => format!(
                    "claim {title} has no backup{when}; its first complete one is {} of {}",
                    first.id,
                    time(first.taken)
                ),
                _ => {
                    format!("claim {title} has no complete backup{when}; {id} of {} is {state}", time(*taken))
                }
            };
            return undecided("Incomplete", why);
        };
        let id = &found.backup.id;
        if let Some(rival) = order::of_other_cluster(&usable, found) {
            return undecided(
                "Ambiguous",
                format!("several clusters back up claim {title}, as in {id} and {}", rival.id),
            );
        }
        if let Some(earlier) = order::emptied(&usable, found) {
            let with_data = &earlier.backup.id;
            let why = format!(
                "claim {title} was created again, and its backup {id} is empty; the last with data is {with_data}"
            );
            return undecided("Emptied", why);
        }
        let passed = usable.last().map(|one| one.backup).filter(|newest| newest.id != *id);
        let notes = [
            passed.map(|newest| format!("; the newer backup {} is {}", newest.id, newest.state)),
            order::replaced(&usable, found).map(|earlier| {
                format!(
                    "; it has {}, but the claim had another volume before, whose last backup {} has {}",
                    ByteSize(found.volume.used_bytes),
                    earlier.backup.id,
                    ByteSize(earlier.volume.used_bytes)
                )
            }),
            found.backup.unflushed.then(|| "; it has only synced writes".to_owned()),
        ];
        Ok(Chosen { saved: found, note: notes.into_iter().flatten().collect() })
    }
}

/// The leader holds each request for a few seconds, so the loop needs no pause.
async fn list_page(service: &impl BackupService, operation: Operation) -> Result<BackupList, MetadataError> {
    let request = VolumeBackupRequest::Run { id: Uuid::new_v4(), operation };
    loop {
        match service.backups(request.clone()).await? {
            VolumeBackupAnswer::Pending(_) => {}
            VolumeBackupAnswer::Finished { outcome: Outcome::Backups(page) } => return Ok(page),
            _ => return Err(MetadataError::unexpected()),
        }
    }
}
