//! The routes that list backup targets, plans, restores and volume backups.

use std::time::Duration;

use status::admin::{AdminAnswer, AdminRequest};
use status::volume_backup::{
    BackupEntry, Operation, Outcome, VolumeBackupAnswer, VolumeBackupRequest, VolumeBackupsReport,
};

use crate::api::{Api, Caller};
use crate::message::{HttpError, Reply};
use crate::paging::Parameters;

/// The most backups that one request gathers, and how long that may take.
const BACKUPS_MAX: usize = 50_000;
const LISTED_WITHIN: Duration = Duration::from_secs(18);

/// The pause before a pending operation is asked about again.
const PAUSE: Duration = Duration::from_millis(100);

impl Api {
    /// All targets, plans and restores.
    pub(crate) async fn backup_report(&self, caller: &Caller) -> Result<VolumeBackupsReport, HttpError> {
        match self.ask_about_backups(caller, VolumeBackupRequest::Status).await? {
            VolumeBackupAnswer::Status(report) => Ok(report),
            _ => Err(unexpected()),
        }
    }

    /// A page of the backups in the buckets, newest first. The volume or claim that is asked for need not exist any more.
    pub(crate) async fn volume_backups(
        &self,
        caller: &Caller,
        asked: &Parameters,
    ) -> Result<Reply, HttpError> {
        let all = tokio::time::timeout(LISTED_WITHIN, self.all_backups(caller, asked)).await;
        let all = all.map_err(|_| {
            HttpError::unavailable("listing the backups takes too long; use `holdfast backup list`")
        })??;
        Ok(asked.page(&all, |backup| format!("{:020} {}", u64::MAX - backup.taken, backup.id)))
    }

    async fn all_backups(&self, caller: &Caller, asked: &Parameters) -> Result<Vec<BackupEntry>, HttpError> {
        let (mut all, mut cursor) = (Vec::new(), None);
        loop {
            let (target, plan, volume) = (asked.target.clone(), asked.plan.clone(), asked.volume.clone());
            let operation = Operation::List { target, plan, volume, backup: None, search: None, cursor };
            let Outcome::Backups(page) = self.run(caller, operation).await? else { return Err(unexpected()) };
            all.extend(page.backups);
            // A list that could not be gathered must not pass for an empty one.
            if let Some(problem) = page.problems.first().filter(|_| all.is_empty() && page.next.is_none()) {
                return Err(HttpError::unavailable(problem).with_code(problem.code));
            }
            if all.len() > BACKUPS_MAX {
                return Err(HttpError::refused(
                    "there are too many backups to list; give the parameter volume",
                ));
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }

    async fn run(&self, caller: &Caller, operation: Operation) -> Result<Outcome, HttpError> {
        let request = VolumeBackupRequest::Run { id: uuid::Uuid::new_v4(), operation };
        loop {
            match self.ask_about_backups(caller, request.clone()).await? {
                VolumeBackupAnswer::Pending(_) => tokio::time::sleep(PAUSE).await,
                VolumeBackupAnswer::Finished { outcome } => return Ok(outcome),
                _ => return Err(unexpected()),
            }
        }
    }

    async fn ask_about_backups(
        &self,
        caller: &Caller,
        request: VolumeBackupRequest,
    ) -> Result<VolumeBackupAnswer, HttpError> {
        match self.admin(caller, AdminRequest::VolumeBackup(request)).await? {
            AdminAnswer::VolumeBackup(answer) => Ok(answer),
            _ => Err(unexpected()),
        }
    }
}

fn unexpected() -> HttpError {
    HttpError::unavailable("unexpected answer from the metadata leader")
}
