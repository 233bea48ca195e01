//! The operator's requests about volume backups to the metadata leader.

use status::admin::{AdminAnswer, AdminRequest};
use status::problem::Code;
use status::volume_backup::{VolumeBackupAnswer, VolumeBackupRequest, VolumeBackupsReport};
use volume_api::{ErrorCode, Refusal};

use crate::metadata_client::{AdminError, MetadataClient, MetadataError};

/// The requests, as a trait so that tests can answer them.
pub trait BackupService {
    /// Sends a request. The leader may execute it twice.
    async fn backups(&self, request: VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError>;

    /// All targets, plans and restores.
    async fn report_backups(&self) -> Result<VolumeBackupsReport, MetadataError> {
        match self.backups(VolumeBackupRequest::Status).await? {
            VolumeBackupAnswer::Status(report) => Ok(report),
            _ => Err(MetadataError::unexpected()),
        }
    }
}

impl BackupService for MetadataClient {
    async fn backups(&self, request: VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError> {
        match self.ask(AdminRequest::VolumeBackup(request)).await {
            Ok(AdminAnswer::VolumeBackup(answer)) => Ok(answer),
            Ok(AdminAnswer::Refused { why, temporary, code }) => {
                Err(Refusal::new(if temporary { ErrorCode::Later } else { kind(code) }, why).into())
            }
            Ok(_) => Err(MetadataError::unexpected()),
            Err(AdminError::Refused(why)) => Err(Refusal::new(ErrorCode::Later, why).into()),
            Err(AdminError::Unavailable(why)) => Err(MetadataError::Unavailable(why)),
        }
    }
}

/// Other codes come from a leader that is too old, or from an upgrade that has not finished.
fn kind(code: Code) -> ErrorCode {
    match code {
        Code::NotFound => ErrorCode::NotFound,
        Code::Exists => ErrorCode::Exists,
        Code::InUse => ErrorCode::InUse,
        Code::Full => ErrorCode::Full,
        Code::Invalid | Code::Refused => ErrorCode::Invalid,
        _ => ErrorCode::Later,
    }
}

#[cfg(test)]
pub mod mock {
    use parking_lot::Mutex;

    use super::{BackupService, MetadataError, VolumeBackupAnswer, VolumeBackupRequest};

    /// A leader that answers with a function, and records the requests.
    pub struct MockLeader<F> {
        answer: F,
        requests: Mutex<Vec<VolumeBackupRequest>>,
    }

    impl<F: Fn(VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError>> MockLeader<F> {
        pub fn new(answer: F) -> MockLeader<F> {
            MockLeader { answer, requests: Mutex::default() }
        }

        /// The requests since the last call.
        pub fn requests(&self) -> Vec<VolumeBackupRequest> {
            std::mem::take(&mut self.requests.lock())
        }
    }

    impl<F: Fn(VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError>> BackupService
        for MockLeader<F>
    {
        async fn backups(&self, request: VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError> {
            self.requests.lock().push(request.clone());
            (self.answer)(request)
        }
    }
}
