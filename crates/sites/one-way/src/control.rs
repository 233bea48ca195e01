//! What administrators do. Nothing here needs the peer or a replicator, and every call can be repeated.

use clock::{Clock, SystemClock};
use meta_client::MetaService;
use namespace::replication::{Action, Replication, Role};
use namespace::{GROUP_VOLUMES_MAX, VOLUME_NAME_MAX};
use types::{Errno, VolumeId};

use crate::group::{self, Group, explain};
use crate::{Error, ErrorKind, SkippedFiles, gaps};

/// The state of a replication.
#[border::boxed]
pub async fn state(service: &dyn MetaService, name: &str) -> Result<Replication, Error> {
    Ok(Group::read(service, name).await?.state)
}

/// The files that have arrived at this site without some of their data, because the other site could not read it.
#[border::boxed]
pub async fn incomplete_files(service: &dyn MetaService, name: &str) -> Result<SkippedFiles, Error> {
    gaps::summary(service, &Group::read(service, name).await?).await
}

/// Creates a replication. The volumes of a secondary cannot be mounted from now on. If it exists, its role stays.
#[border::boxed]
pub async fn create(
    service: &dyn MetaService,
    name: &str,
    volumes: &[VolumeId],
    role: Role,
) -> Result<(), Error> {
    group::send(service, name, volumes, Action::Create(role)).await?.map(drop).map_err(|errno| match errno {
        Errno::EEXIST => refused("the name is taken, or a volume is already replicated or is given twice"),
        Errno::EBUSY => refused(MOUNTED),
        Errno::EXDEV => refused(
            "the volumes of one replication must be in one metadata partition; create a replication for each partition",
        ),
        Errno::EROFS => refused("a read-only clone cannot be replicated; use a writable clone"),
        Errno::EINVAL => refused(format!(
            "a replication needs 1 to {GROUP_VOLUMES_MAX} volumes, and a name of up to {VOLUME_NAME_MAX} lowercase \
             letters, digits and hyphens"
        )),
        errno => explain(errno),
    })
}

/// Deletes a replication. Its volumes keep their last complete state, and can be mounted.
#[border::boxed]
pub async fn delete(service: &dyn MetaService, name: &str) -> Result<(), Error> {
    match change(service, &SystemClock::new(), name, Action::Delete).await {
        Err(Error { kind: ErrorKind::NotFound, .. }) => Ok(()),
        result => result,
    }
}

/// Ends this site's time as the primary. It becomes a secondary when its replicator has sent the final snapshot.
#[border::boxed]
pub async fn demote(service: &dyn MetaService, name: &str) -> Result<(), Error> {
    change(service, &SystemClock::new(), name, Action::Demote).await
}

/// Makes this site the primary, with the content of its last complete snapshot. Unless the peer was demoted, this takes the current
/// epoch as `force_epoch`.
///
/// A long promotion returns with the role `Promoting`. The replicator continues it, and so does another call.
#[border::boxed]
pub async fn promote(
    service: &dyn MetaService,
    name: &str,
    force_epoch: Option<u64>,
) -> Result<Replication, Error> {
    let changed = change(service, &SystemClock::new(), name, Action::Promote(force_epoch)).await;
    let state = state(service, name).await?;
    match changed {
        Err(error) if error.kind != ErrorKind::Unavailable || state.role != Role::Promoting => Err(error),
        _ => Ok(state),
    }
}

/// Makes this site a secondary whose volumes the peer may replace. Returns the name of the snapshot that keeps their content.
#[border::boxed]
pub async fn resync(service: &dyn MetaService, name: &str, epoch: u64) -> Result<String, Error> {
    change(service, &SystemClock::new(), name, Action::Resync(epoch)).await?;
    Ok(Replication::diverged_name(epoch))
}

const MOUNTED: &str =
    "a volume is mounted or being rolled back; unmount all volumes of the replication first";

pub(crate) async fn change(
    service: &dyn MetaService,
    clock: &dyn Clock,
    name: &str,
    action: Action,
) -> Result<(), Error> {
    let group = Group::read(service, name).await?;
    let Replication { role, epoch, .. } = group.state;
    group.run(service, clock, action).await?.map(drop).map_err(|errno| match errno {
        Errno::EBUSY if role == Role::Promoting => refused("a promotion is under way; wait until it has finished"),
        Errno::EBUSY => refused(MOUNTED),
        Errno::EPERM => refused(
            "the other site may be the primary; demote it and wait for its final snapshot, or use --force if it is lost",
        ),
        Errno::ENODATA => refused(
            "this site has no complete snapshot yet; wait for the first transfer, or delete the replication",
        ),
        Errno::ESTALE => refused(format!("the request is out of date: the epoch is now {epoch}")),
        Errno::EEXIST => refused(format!(
            "a snapshot {} already exists; clone it if you need it, and delete it",
            Replication::diverged_name(epoch)
        )),
        errno => explain(errno),
    })
}

fn refused(why: impl ToString) -> Error {
    Error::new(ErrorKind::Refused, why)
}
