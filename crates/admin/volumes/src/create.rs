//! Finds a volume by name, or creates it.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail};
use meta_client::{Affinity, CallError, MetaService};
use namespace::{Answer, Command, Cred, Envelope, Query, Reply, Unplaceable, VolumeInfo};
use status::problem::Code;
use types::{Errno, Redundancy, VolumeId, VolumeLocality, VolumeOptions};
use volume_api::{ErrorCode, Refusal};

use crate::size::capacity_for;

/// How often disks are looked for while there are none.
const LOOK: Duration = Duration::from_millis(100);

/// A volume cannot get the requested options until an upgrade has finished.
#[derive(Debug)]
pub(crate) struct UpgradePending;

impl fmt::Display for UpgradePending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "cannot create a volume with these options yet: an older release cannot read them; upgrade all \
             metadata replicas, agents and clients first (the metadata leader's log says what is missing)",
        )
    }
}

impl std::error::Error for UpgradePending {}

/// Adds the options that follow from others, and refuses those that contradict each other. A strict volume gets one copy unless it
/// asks for another redundancy, and a block volume gets its consistency mode.
pub(crate) fn checked_options(mut options: VolumeOptions) -> Result<VolumeOptions, Refusal> {
    if options.is_block() {
        options.set_block();
    }
    if options.locality() == VolumeLocality::Strict {
        options.redundancy.get_or_insert(Redundancy::copies(1));
    }
    options.check_placement().map_err(|error| Refusal::new(ErrorCode::Invalid, error))?;
    options.check_kms_key().map_err(|error| Refusal::new(ErrorCode::Invalid, error))?;
    Ok(options)
}

/// The refusal of a new volume with these options, which the cluster cannot place.
pub(crate) fn unplaceable(why: Unplaceable, options: &VolumeOptions) -> Refusal {
    let problem = placement::explain_unplaceable(why, options);
    let kind = match problem.code {
        Code::Unavailable => ErrorCode::Later,
        Code::Full => ErrorCode::Full,
        _ => ErrorCode::Invalid,
    };
    Refusal::new(kind, format!("cannot create the volume: {}", problem.message))
}

/// The volume that an earlier engine has opened.
pub async fn find_volume(service: &dyn MetaService, name: &str) -> anyhow::Result<VolumeId> {
    let query = Query::VolumeByName { name: name.as_bytes().to_vec() };
    let volume = service.read_volume(query).await;
    Ok(volume.with_context(|| format!("cannot look up mounted volume {name}"))?.id)
}

/// The volume with this name, if there is one.
pub async fn volume_named(service: &dyn MetaService, name: &str) -> anyhow::Result<Option<VolumeInfo>> {
    let query = Query::VolumeByName { name: name.as_bytes().to_vec() };
    match service.read(query).await.context("cannot look up the volume")? {
        Answer::Volume(volume) => Ok(Some(volume)),
        _ => Ok(None),
    }
}

/// Looks up a volume to mount, or creates it with the capacity of the disks, which all volumes share. It creates none under
/// the name of a deleted volume whose data is still kept.
#[border::boxed]
pub async fn open_volume(
    service: &dyn MetaService,
    name: &str,
    options: &VolumeOptions,
    is_alone: bool,
) -> anyhow::Result<VolumeId> {
    if let Some(volume) = volume_named(service, name).await? {
        return Ok(volume.id);
    }
    check_not_deleted(service, name).await?;
    let mut options = checked_options(options.clone())?;
    let copies = options.copies().unwrap_or(0);
    let redundancy = Redundancy::copies(copies);
    if is_alone {
        // On one machine the data directory sets the number of copies for all volumes.
        options.redundancy = None;
    }
    let mut limit = capacity_for(service, redundancy).await?;
    // The agents of a new cluster may come later than its clients, and a volume keeps the size that it is made with.
    if limit == 0 && !is_alone {
        tracing::warn!(
            volume = name,
            copies,
            "waiting for disks: the cluster has too few for the requested number of copies"
        );
    }
    while limit == 0 && !is_alone {
        tokio::time::sleep(LOOK).await;
        limit = capacity_for(service, redundancy).await?;
    }
    if !is_alone {
        let fits = capacity_for(service, redundancy_in_effect(service, &options).await?).await?;
        limit = if fits > 0 { fits } else { limit };
    }
    make_volume(service, name, limit, options, Affinity::Any).await
}

/// Fails if the trash or snapshots keep a deleted volume of this name. Programs would take an empty one for it.
async fn check_not_deleted(service: &dyn MetaService, name: &str) -> anyhow::Result<()> {
    let volumes = match service.read(Query::Volumes).await {
        // Such a client may not create volumes either, which is the error to report.
        Err(CallError::Refused(_)) => return Ok(()),
        answer => answer.context("cannot list the volumes")?.into_volumes()?,
    };
    if volumes.iter().any(|volume| volume.name == format!("{name}~{}", volume.id.0).as_bytes()) {
        bail!(
            "volume {name} was deleted, and the trash or its snapshots still have its data; start with another volume in \
             this --mount, and then run `holdfast volume undelete {name}` if it is in the trash, `holdfast volume clone` for one \
             of its snapshots, or `holdfast volume create {name}` for an empty one"
        );
    }
    Ok(())
}

/// In a cluster, a volume that sets no redundancy is written to the widest groups of whole copies.
async fn redundancy_in_effect(
    service: &dyn MetaService,
    options: &VolumeOptions,
) -> anyhow::Result<Redundancy> {
    let groups = service.read_groups(Query::Groups).await.context("cannot list the placement groups")?;
    let copies = groups.iter().map(|group| group.redundancy()).filter(|scheme| !scheme.is_coded());
    let widest = copies.max_by_key(|scheme| scheme.width());
    Ok(options.redundancy.or(widest).unwrap_or(Redundancy::copies(1)))
}

/// Returns the named volume, creating it with `limit` bytes if it does not exist.
#[border::boxed]
pub async fn make_volume(
    service: &dyn MetaService,
    name: &str,
    limit: u64,
    options: VolumeOptions,
    affinity: Affinity,
) -> anyhow::Result<VolumeId> {
    let options = checked_options(options)?;
    let mut hash_key = [0; 16];
    getrandom::fill(&mut hash_key).context("cannot generate a random key")?;
    let cred = Cred { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw() };
    let (name, mode) = (name.as_bytes().to_vec(), 0o755);
    // Volumes without options keep the oldest command, which every release reads.
    let command = match options.is_default() {
        true => Command::CreateVolume { name, limit, hash_key, mode, cred },
        false => Command::CreateWithOptions { options: options.clone(), name, limit, hash_key, mode, cred },
    };
    match service
        .create_volume(Envelope { slot: None, command }, affinity)
        .await
        .context("cannot create the volume")?
    {
        Reply::Volume(volume) => Ok(volume),
        Reply::Failed(Errno::EOPNOTSUPP) => Err(UpgradePending.into()),
        Reply::Failed(Errno::ENODEV) => bail!("cannot create the volume: {}", types::Tier::NO_BUCKET),
        Reply::Failed(Errno::EXDEV) => bail!(
            "cannot create the volume in that metadata partition: it must be one that `holdfast metadata partitions` shows \
             as serving, and below feature level 2 it must be 0 for a volume that uses the bucket"
        ),
        Reply::Failed(errno) => bail!("cannot create the volume: {errno}"),
        Reply::Unplaceable(why) => Err(unplaceable(why, &options).into()),
        other => Err(other.unexpected("a request to create a volume").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::{MetaService, Query, VolumeOptions, open_volume};
    use meta_client::memory::MemoryService;
    use namespace::{Answer, Command, PlacementChange, Reply, SnapshotChange};

    #[tokio::test]
    async fn a_mount_creates_no_volume_under_a_name_that_is_in_the_trash() {
        let (service, options) = (MemoryService::new(), VolumeOptions::with_copies(Some(1)));
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        service.run(Command::AddDisk { disk: [1; 16], bytes: 1 << 30 });
        let volume = service.create_volume("photos", 1 << 20);
        assert_eq!(
            service.run(Command::Snapshot(SnapshotChange::Trash { volume, seconds: 60 })),
            Reply::Done
        );

        let error = open_volume(&service, "photos", &options, true).await.expect_err("it is in the trash");
        assert!(error.to_string().contains("volume undelete photos"), "{error:#}");
        open_volume(&service, "photo", &options, true).await.expect("another name");
        let created = service.create_volume("photos", 1 << 20);
        assert_eq!(open_volume(&service, "photos", &options, true).await.expect("it exists"), created);
    }

    #[tokio::test]
    async fn a_volume_of_a_cluster_is_made_when_there_are_disks_for_it() {
        let service = MemoryService::new();
        let options = VolumeOptions::with_copies(Some(2));
        let disks_come = async {
            for disk in [1, 2] {
                tokio::task::yield_now().await;
                let added = service.run(Command::AddDisk { disk: [disk; 16], bytes: 1 << 30 });
                assert_eq!(added, Reply::Done);
            }
        };
        let (volume, ()) = tokio::join!(open_volume(&service, "v", &options, false), disks_come);
        let volume = volume.expect("made");
        let Ok(Answer::Volume(made)) = service.read(Query::Volume { volume }).await else {
            panic!("no volume")
        };
        assert_eq!(made.options, options);
        assert!(made.limit > 1 << 29, "{} bytes", made.limit);
    }
}
