//! The size of a volume, and the capacity of the disks from which the default size follows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::Context;
use meta_client::MetaService;
use namespace::Command;
use placement::Driver;
use types::{DeviceClass, Redundancy, VolumeId, VolumeLocality, VolumeOptions};

use crate::calls::{disk_rows, done};
use crate::create::volume_named;

/// The share of the disks' bytes that is left for content when each full extent has its header block.
const CONTENT: (u64, u64) = (256, 257);

/// The size `max` of a volume whose data leaves the disks.
pub(crate) const OFFLOADING_SIZE: u64 = 1 << 50;

/// The usable capacity with a redundancy. Unavailable disks count, so that a disk failure does not shrink a volume.
pub async fn capacity_for(service: &dyn MetaService, redundancy: Redundancy) -> anyhow::Result<u64> {
    let disks = disk_rows(service).await?.into_iter().filter(|row| !row.retired);
    Ok(capacity(disks.map(|row| row.bytes).collect(), redundancy))
}

/// As [`capacity_for`], on the disks that the classes and the strict node of a volume allow.
pub(crate) async fn allowed_capacity(
    service: &dyn MetaService,
    driver: &Driver,
    options: &VolumeOptions,
    redundancy: Redundancy,
) -> anyhow::Result<u64> {
    let disks = driver.disk_nodes().await.context("cannot list the disks")?.into_iter();
    let allowed = disks.filter(|(disk, node, _)| may_use(options, node.as_deref(), driver.class_of(*disk)));
    let allowed: BTreeSet<_> = allowed.map(|(disk, ..)| disk.0).collect();
    let rows = disk_rows(service).await?.into_iter().filter(|row| allowed.contains(&row.disk));
    Ok(capacity(rows.map(|row| row.bytes).collect(), redundancy))
}

/// Whether a volume may store data on a disk of this node and class.
fn may_use(options: &VolumeOptions, node: Option<&str>, class: Option<DeviceClass>) -> bool {
    (options.locality() != VolumeLocality::Strict || options.node() == node)
        && options.classes().any(|own| own.is_none() || own == class)
}

fn capacity(disks: Vec<u64>, redundancy: Redundancy) -> u64 {
    let bytes = extents::capacity(disks, redundancy.width().max(1));
    let bytes = bytes.saturating_mul(redundancy.needed() as u64);
    bytes / CONTENT.1 * CONTENT.0 / types::BLOCK * types::BLOCK
}

/// The size of a volume regardless of its quota, or `None` if it no longer exists.
pub async fn size_of(service: &dyn MetaService, volume: VolumeId) -> anyhow::Result<Option<u64>> {
    const WHAT: &str = "cannot read the volume size";
    let rows = service.read_rows(namespace::volume_size_of(volume)).await.context(WHAT)?;
    namespace::volume_size(&rows).context(WHAT)
}

/// Sets the size of a volume, rounded up to whole blocks. Its mounts see a larger size at once.
pub async fn set_size(service: &dyn MetaService, volume: VolumeId, bytes: u64) -> anyhow::Result<()> {
    let limit = in_blocks(bytes)?;
    done(service, Command::SetLimit { volume, limit }, "cannot set the volume size").await
}

/// Rounds a size up to whole blocks. Fails if no volume can have it.
pub(crate) fn in_blocks(bytes: u64) -> anyhow::Result<u64> {
    let rounded =
        bytes.checked_next_multiple_of(types::BLOCK).filter(|bytes| (1..=i64::MAX as u64).contains(bytes));
    rounded
        .with_context(|| format!("volume size {bytes} is out of range (at least 1 byte and less than 8 EiB)"))
}

/// The volumes of one machine whose size was chosen by a user. All others follow the capacity of the disks.
///
/// Each is an empty file in the data directory, because the volume's row cannot grow while release 0.1 must read it.
#[derive(Clone, Debug)]
pub struct FixedSizes(PathBuf);

impl FixedSizes {
    /// Those of a data directory.
    pub fn of(data: &Path) -> FixedSizes {
        FixedSizes(data.join("fixed-sizes"))
    }

    /// Durably records whether a volume's size is fixed.
    pub fn set(&self, volume: VolumeId, is_fixed: bool) -> anyhow::Result<()> {
        let path = self.path(volume);
        let write = || -> io::Result<()> {
            if is_fixed {
                fs::create_dir_all(&self.0)?;
                File::create(&path)?.sync_all()?;
            } else {
                match fs::remove_file(&path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                    removed => removed?,
                }
            }
            [self.0.clone(), self.0.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
        };
        write().with_context(|| format!("cannot update {}", path.display()))
    }

    /// Gives the named volume the capacity of the disks, unless its size is fixed. `copies` is the default redundancy.
    pub async fn follow_disks(
        &self,
        service: &dyn MetaService,
        name: &str,
        copies: u8,
    ) -> anyhow::Result<()> {
        let Some(volume) = volume_named(service, name).await? else { return Ok(()) };
        // A read-only service cannot resize the volume, but must let it be mounted so that files can be deleted.
        if self.has(volume.id) || volume.options.is_block() || service.read_only().is_some() {
            return Ok(());
        }
        if volume.options.tier.offloads() {
            return set_size(service, volume.id, OFFLOADING_SIZE).await;
        }
        match capacity_for(service, volume.options.redundancy.unwrap_or(Redundancy::copies(copies))).await? {
            0 => Ok(()),
            bytes => set_size(service, volume.id, bytes).await,
        }
    }

    pub(crate) fn has(&self, volume: VolumeId) -> bool {
        self.path(volume).exists()
    }

    fn path(&self, volume: VolumeId) -> PathBuf {
        self.0.join(volume.0.to_string())
    }
}

#[cfg(test)]
mod tests {
    use types::DeviceClass::{Hdd, Ssd};
    use types::VolumeOptions;

    #[test]
    fn the_capacity_counts_the_classes_and_the_strict_node_of_a_volume() {
        let disks = [("a", Some(Ssd)), ("a", Some(Hdd)), ("b", Some(Ssd)), ("b", None)];
        for (text, expected) in [
            ("spread=narrow node=a", [true, true, true, true]),
            ("locality=preferred node=a", [true, true, true, true]),
            ("deviceClass=ssd", [true, false, true, false]),
            ("deviceClass=ssd coldDeviceClass=hdd", [true, true, true, false]),
            ("locality=strict node=a", [true, true, false, false]),
            ("locality=strict node=a deviceClass=ssd", [true, false, false, false]),
        ] {
            let mut options = VolumeOptions::default();
            for (name, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
                options.set(name, value).expect("a valid option");
            }
            assert_eq!(
                disks.map(|(node, class)| super::may_use(&options, Some(node), class)),
                expected,
                "{text}"
            );
        }
    }
}
