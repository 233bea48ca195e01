//! The leader's steps of a restore. None needs the backup or a worker.

use clock::Clock;
use meta_client::MetaService;
use namespace::replication::{Action, ReplicationChange, Role, restore_name};
use namespace::{Answer, Command, Envelope, Query, Reply, VolumeInfo};
use one_way::Group;
use types::{Errno, VolumeId};

use super::RestoreError;

/// The name under which the volume of a restore is created. Creating a volume that exists succeeds, so under its real name a
/// repeated step could take over a user's volume.
pub fn temporary_name(id: u64) -> String {
    restore_name(id)
}

/// Makes a restore's new volume unmountable, and gives it its real name.
///
/// # Errors
/// [`RestoreError::NameTaken`], after which the caller cancels the restore; or the metadata service refuses or does not answer.
#[border::boxed]
pub async fn prepare(
    service: &dyn MetaService,
    id: u64,
    volume: VolumeId,
    name: &str,
) -> Result<(), RestoreError> {
    let present = find(service, Query::Volume { volume }).await?.ok_or(RestoreError::Canceled)?.name;
    if present == name.as_bytes() {
        return Ok(());
    }
    if present != temporary_name(id).as_bytes() {
        return Err(RestoreError::Invalid(format!("volume {volume} was not created for this restore")));
    }
    for action in [Action::Create(Role::Secondary), Action::Rename(name.into())] {
        let command =
            ReplicationChange { name: restore_name(id).into(), volumes: vec![volume], action }.into();
        match service.call(Envelope { slot: None, command }).await? {
            Reply::Done => {}
            Reply::Failed(Errno::EEXIST) => return Err(RestoreError::NameTaken(name.into())),
            Reply::Failed(Errno::EINVAL) => {
                return Err(RestoreError::Invalid(format!("invalid volume name {name:?}")));
            }
            Reply::Failed(errno) => return Err(RestoreError::of_errno(errno)),
            other => return Err(other.unexpected("a request to begin a restore").into()),
        }
    }
    Ok(())
}

/// Makes a completely restored volume an ordinary one, which can be mounted and has no snapshot.
///
/// # Errors
/// The restore is incomplete or canceled, or the metadata service does not answer. While it is still counting large directory
/// quotas, the error is transient.
#[border::boxed]
pub async fn finish(
    service: &dyn MetaService,
    clock: &dyn Clock,
    id: u64,
    volume: VolumeId,
) -> Result<(), RestoreError> {
    if let Some(group) = replication(service, id).await? {
        // Deleting the replication of an incomplete transfer would leave an empty volume.
        if !group.state.is_at(id) {
            return Err(RestoreError::Invalid("the restore has not imported all files yet".into()));
        }
        match group.run(service, clock, Action::Delete).await? {
            Ok(_) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(RestoreError::of_errno(errno)),
        }
    }
    find(service, Query::Volume { volume }).await?.map(drop).ok_or(RestoreError::Canceled)
}

/// Deletes the volume of an unfinished restore for good, if there is one.
///
/// # Errors
/// The metadata service refuses or does not answer.
#[border::boxed]
pub async fn cancel(service: &dyn MetaService, id: u64) -> Result<(), RestoreError> {
    // A volume loses its temporary name only after it has its replication, so this order cannot miss it.
    let volume = match find(service, Query::VolumeByName { name: temporary_name(id).into() }).await? {
        Some(volume) => Some(volume.id),
        None => replication(service, id).await?.map(|group| group.state.volumes[0]),
    };
    let Some(volume) = volume else { return Ok(()) };
    match service.call_promised(Envelope { slot: None, command: Command::DeleteVolume { volume } }).await? {
        Reply::Failed(errno) => Err(RestoreError::of_errno(errno)),
        _ => Ok(()),
    }
}

async fn replication(service: &dyn MetaService, id: u64) -> Result<Option<Group>, RestoreError> {
    match Group::read(service, &restore_name(id)).await {
        Err(one_way::Error { kind: one_way::ErrorKind::NotFound, .. }) => Ok(None),
        group => Ok(Some(group?)),
    }
}

/// The volume that a query asks for, unless it is deleted.
async fn find(service: &dyn MetaService, query: Query) -> Result<Option<VolumeInfo>, RestoreError> {
    match service.read(query).await? {
        Answer::Failed(Errno::ENOENT) => Ok(None),
        answer => Ok(Some(answer.into_volume()?).filter(|volume| !volume.is_deleted())),
    }
}
