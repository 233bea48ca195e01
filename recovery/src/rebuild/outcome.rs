//! What a recovery point brings back, and what it lacks.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::Context;
use bucket::{BlobCheck, Bucket, RecoveryPoint};
use doctor::damage::{self, Damage};
use namespace::{ExtentRow, Query, Rows, VolumeInfo, query};
use placement::check::offline::Faults;
use serde::Serialize;
use status::admin::{CheckPage, FileFault};
use status::text::{count, escaped, listed, time};
use types::{Tier, VolumeId};
use uuid::Uuid;

/// The most damaged files of a volume, and the most unreadable files and blobs, that the text lists.
const LISTED_MAX: usize = 20;

const MAY_RETURN: &str =
    "the files keep their blobs, and can be read once the store returns those; delete none of them";

/// The recovery point or the backup that was rebuilt.
pub(super) struct Origin {
    pub(super) cluster: Uuid,
    /// Seconds since 1970.
    pub(super) time: u64,
    /// The volumes all of whose data should be in the bucket.
    pub(super) covered: Vec<u32>,
}

impl Origin {
    pub(super) fn of(root: &RecoveryPoint) -> Origin {
        Origin { cluster: root.cluster, time: root.time, covered: root.covered.clone() }
    }
}

/// The result of a rebuild or a rehearsal.
#[derive(Serialize)]
pub struct Outcome {
    cluster: Uuid,
    /// Seconds since 1970.
    recovery_point: u64,
    /// The volumes that hold data, by ID.
    pub volumes: Vec<Volume>,
    missing_blobs: usize,
    /// The names of the blobs in which a rehearsal has found file data with a wrong checksum.
    corrupt_blobs: Vec<String>,
    /// The names of the blobs that the store did not return, each with the reason.
    unreadable_blobs: BTreeMap<String, String>,
    unchecked_blobs: usize,
    /// Why the check of the blobs has stopped before its end.
    check_error: Option<String>,
    /// The metadata partitions that the recovery point lacks.
    lost_partitions: Vec<u8>,
    is_read_only: bool,
    /// Inconsistencies of the metadata.
    problems: Vec<String>,
    #[serde(flatten)]
    damage: Damage,
}

/// A rebuilt volume.
#[derive(Serialize)]
pub struct Volume {
    /// Its name.
    pub name: String,
    pub(super) id: u32,
    /// Its option `tier`.
    pub tier: &'static str,
    /// The space that its files use.
    pub used_bytes: u64,
    /// Whether the recovery point has waited for all of its data.
    is_covered: bool,
    /// Whether somebody has chosen its tier, or the cluster has made it `mirror`.
    has_tier: bool,
    /// Whether somebody has decided to do without its data, by its tier or by deleting it.
    is_loss_accepted: bool,
    /// Stored bytes that are not in the bucket, those of snapshots included.
    pub lost_bytes: u64,
    /// One line for each present file with lost data.
    pub damaged_files: Vec<String>,
}

impl Volume {
    fn of(volume: &VolumeInfo, is_covered: bool, lost_bytes: u64) -> Volume {
        let options = &volume.options;
        let is_dispensable = options.is_local_chosen || options.tier == Tier::Tier || volume.is_deleted();
        Volume {
            name: String::from_utf8_lossy(&volume.name).into_owned(),
            id: volume.id.0,
            tier: options.tier.as_str(),
            used_bytes: volume.used,
            is_covered,
            has_tier: options.has_tier(),
            is_loss_accepted: is_dispensable && !is_covered,
            lost_bytes,
            damaged_files: Vec::new(),
        }
    }

    /// The extents that a clone shares count as lost bytes of its source, so only its files show their loss.
    fn lacks_needed_data(&self) -> bool {
        !self.is_loss_accepted && (self.lost_bytes > 0 || !self.damaged_files.is_empty())
    }

    /// Why the volume lacks data that was never uploaded, and what to do.
    fn advice(&self) -> Option<String> {
        let name = escaped(&self.name);
        (self.lacks_needed_data() && !self.is_covered).then(|| match self.has_tier {
            true => format!("failed: volume {name} was not uploaded completely at the time of the recovery point"),
            false => format!(
                "failed: nobody has chosen a tier for volume {name}, so its data is not in the bucket; upload it with `holdfast \
                 policy set {name} --tier mirror`, or accept its loss with `--tier local`"
            ),
        })
    }
}

impl Outcome {
    /// Checks the rebuilt rows, and names the files that lack data.
    pub(super) fn of(
        origin: &Origin,
        rows: &dyn Rows,
        bucket: &Bucket,
        blobs: BlobCheck,
        lost_partitions: &[u8],
        is_read_only: bool,
    ) -> anyhow::Result<Outcome> {
        let mut all = query(rows, &Query::Volumes)?.into_volumes()?;
        all.sort_by_key(|volume| volume.id);
        let (mut volumes, mut faults, mut problems) = (Vec::new(), Faults::default(), Vec::new());
        for id in all.iter().map(|volume| volume.id).chain([VolumeId(0)]) {
            problems.extend(
                namespace::check(rows, id, &mut |_| ())?
                    .iter()
                    .map(|problem| format!("volume {id}: {problem}")),
            );
        }
        for volume in all.iter().filter(|volume| volume.holds_data()) {
            let mut lost_bytes = 0;
            namespace::extents(rows, volume.id, &mut |row, is_alive| {
                if is_alive {
                    lost_bytes += u64::from(note_extent(&mut faults, &row, &blobs));
                }
                true
            })?;
            volumes.push(Volume::of(volume, origin.covered.contains(&volume.id.0), lost_bytes));
        }
        let damage = Damage::from(without_disks(faults.list(rows).context("cannot list the damaged files")?));
        let mut lost: HashMap<&str, Vec<String>> = HashMap::new();
        damage
            .lost_files()
            .for_each(|file| lost.entry(&file.volume).or_default().push(damage::without_volume(file)));
        for volume in &mut volumes {
            volume.damaged_files = lost.remove(volume.name.as_str()).unwrap_or_default();
        }
        Ok(Outcome {
            cluster: origin.cluster,
            recovery_point: origin.time,
            volumes,
            missing_blobs: blobs.missing.len(),
            corrupt_blobs: blobs.corrupt.keys().map(|id| bucket.name(*id)).collect(),
            unreadable_blobs: blobs.unreadable.into_iter().map(|(id, why)| (bucket.name(id), why)).collect(),
            unchecked_blobs: blobs.unchecked,
            check_error: blobs.stopped,
            lost_partitions: lost_partitions.to_vec(),
            is_read_only,
            problems,
            damage,
        })
    }

    /// Whether everything is there, except the data that somebody has decided to do without.
    pub fn is_as_promised(&self) -> bool {
        self.problems.is_empty()
            && self.missing_blobs == 0
            && self.corrupt_blobs.is_empty()
            && self.unreadable_blobs.is_empty()
            && self.check_error.is_none()
            && self.lost_partitions.is_empty()
            && !self.volumes.iter().any(Volume::lacks_needed_data)
    }

    /// The lines that say what is lacking, and what to do next. `data` is the new directory; a rehearsal has none.
    pub fn text(&self, data: Option<&Path>) -> String {
        let mut lines = self.problems.clone();
        for Volume { name, damaged_files, .. } in &self.volumes {
            lines.extend(
                damaged_files
                    .iter()
                    .take(LISTED_MAX)
                    .map(|file| format!("damaged: volume {}: {file}", escaped(name))),
            );
            lines.extend(
                (damaged_files.len() > LISTED_MAX)
                    .then(|| format!("volume {} has more damaged files; --json lists all", escaped(name))),
            );
        }
        lines.extend(self.corrupt_blobs.iter().take(LISTED_MAX).map(|name| format!("corrupt: blob {name}")));
        if !self.corrupt_blobs.is_empty() {
            lines.push(format!(
                "failed: file data has wrong checksums in {}; put them back, or write the damaged files again",
                count(self.corrupt_blobs.len() as u64, "blob")
            ));
        }
        lines.extend(self.unreadable_lines());
        lines.extend(self.damage.notes());
        lines.extend(self.damage.skipped.iter().map(|what| escaped(&format!("not checked: {what}"))));
        if self.unchecked_blobs > 0 {
            let why = self.check_error.as_deref().unwrap_or("--skip-check was given");
            let blobs = count(self.unchecked_blobs as u64, "blob");
            lines.push(escaped(&format!("not checked: {blobs} ({why}); `holdfast fsck` looks for them")));
        }
        if data.is_some() {
            lines.push(
                "not checked: the checksums of file data in the bucket, which every read and a rehearsal verify".to_owned(),
            );
        }
        lines.extend(
            (self.missing_blobs > 0)
                .then(|| format!("the bucket lacks {}", count(self.missing_blobs as u64, "blob"))),
        );
        if !self.lost_partitions.is_empty() {
            lines.push(format!(
                "lost: all volumes of these metadata partitions: {}; the recovery point contains only partition 0, so only a \
                 metadata backup can bring them back",
                listed(&self.lost_partitions)
            ));
        }
        lines.extend(self.volumes.iter().filter_map(Volume::advice));
        if self.volumes.iter().any(|volume| !volume.is_covered && volume.lost_bytes > 0) && !self.is_read_only
        {
            lines.push(
                "data that is not in the bucket is lost only with its disks; if they are intact, use `holdfast metadata restore \
                 --bucket` instead"
                    .to_owned(),
            );
        }
        let point = format!("cluster {} as of {}", self.cluster, time(self.recovery_point));
        lines.push(match data {
            None => format!("a rebuild would bring back {point}; nothing was changed"),
            Some(data) if self.is_read_only => format!(
                "rebuilt {point} for a drill; it never changes the bucket\nstart `holdfast up` with --data {}, the same bucket and \
                 new disks",
                data.display()
            ),
            Some(data) => format!(
                "rebuilt {point}\nstart `holdfast up` or `holdfast metadata serve` with --data {}, the same bucket and new disks; \
                 keep the old disks, which may have data that the bucket lacks",
                data.display()
            ),
        });
        lines.join("\n") + "\n"
    }

    /// The blobs that the store did not return, and their files.
    fn unreadable_lines(&self) -> Vec<String> {
        let blob = |(name, why)| escaped(&format!("cannot read blob {name}: {why}"));
        let files: Vec<_> =
            self.damage.files.iter().filter(|file| file.fault == FileFault::Missing).collect();
        let mut lines: Vec<String> = self.unreadable_blobs.iter().take(LISTED_MAX).map(blob).collect();
        lines.extend(files.iter().take(LISTED_MAX).map(|file| damage::line(file, damage::by_volume)));
        if files.len().max(self.unreadable_blobs.len()) > LISTED_MAX {
            lines.push("more blobs or files cannot be read; --json lists all".to_owned());
        }
        lines
    }
}

/// Notes a live extent if it cannot be read from the bucket. Returns how many bytes are lost with it.
fn note_extent(faults: &mut Faults, row: &ExtentRow, blobs: &BlobCheck) -> u32 {
    if faults.note_if_placeholder(row) {
        return row.plain_len;
    }
    if row.blob.is_none_or(|blob| {
        blobs.missing.contains(&blob.object)
            || blobs.corrupt.get(&blob.object).is_some_and(|extents| extents.contains(&row.id))
    }) {
        faults.note(row.id, 1, 0, 0);
        return row.stored_len;
    }
    if row.blob.is_some_and(|blob| blobs.unreadable.contains_key(&blob.object)) {
        faults.note(row.id, 1, 0, 1);
    }
    0
}

/// Rewords a check in which an unreadable blob has stood in for an unavailable disk.
fn without_disks(mut page: CheckPage) -> CheckPage {
    let files = page.files.iter_mut().map(|file| &mut file.fault);
    let faults = files.chain(page.snapshots.iter_mut().map(|snapshot| &mut snapshot.fault));
    for fault in faults.filter(|fault| **fault == FileFault::Unavailable) {
        *fault = FileFault::Missing;
        page.may_return = vec![MAY_RETURN.to_owned()];
    }
    page
}

#[cfg(test)]
mod tests {
    use types::{Codec, ExtentId, Ino, VolumeId, VolumeOptions};

    use super::{BTreeMap, BlobCheck, Damage, Faults, Outcome, Uuid, Volume, VolumeInfo, note_extent};
    use crate::search::tests::uploaded_extent;

    #[test]
    fn a_placeholder_is_lost_although_the_bucket_has_its_blob() {
        for (codec, lost_bytes) in [(Codec::PLAIN, 0), (Codec::PLAIN.to_placeholder(), 4_096)] {
            let mut faults = Faults::default();
            assert_eq!(note_extent(&mut faults, &uploaded_extent(codec), &BlobCheck::default()), lost_bytes);
            assert_eq!(faults.is_empty(), lost_bytes == 0);
        }
    }

    #[test]
    fn only_the_corrupt_extents_of_a_blob_are_lost() {
        let row = uploaded_extent(Codec::PLAIN);
        for (corrupt, lost_bytes) in [(row.id, 1), (ExtentId { counter: 9, ..row.id }, 0)] {
            let mut blobs = BlobCheck::default();
            blobs.corrupt.entry(row.blob.expect("uploaded").object).or_default().insert(corrupt);
            assert_eq!(note_extent(&mut Faults::default(), &row, &blobs), lost_bytes);
        }
    }

    #[test]
    fn lost_data_fails_unless_its_tier_was_chosen_for_that() {
        for (tier, is_covered, fails) in [
            (None, false, true),
            (Some("mirror"), false, true),
            (Some("mirror"), true, true),
            (Some("local"), false, false),
            (Some("tier"), false, false),
        ] {
            let mut options = VolumeOptions::default();
            tier.into_iter().for_each(|tier| options.set("tier", tier).expect("a tier"));
            let info = VolumeInfo {
                id: VolumeId(1),
                name: "v".into(),
                limit: 0,
                limit_inodes: 0,
                used: 0,
                leaving: 0,
                dead: 0,
                inodes: 1,
                counting: Ino(0),
                options,
            };
            let volume = Volume::of(&info, is_covered, 4_096);
            assert_eq!(
                (volume.lacks_needed_data(), volume.advice().is_some()),
                (fails, fails && !is_covered),
                "{tier:?}"
            );
            let mut clone = Volume::of(&info, is_covered, 0);
            assert!(!clone.lacks_needed_data());
            clone.damaged_files.push("/shared".into());
            assert_eq!(clone.lacks_needed_data(), fails, "{tier:?}");
        }
    }

    #[test]
    fn a_recovery_point_that_lacks_partitions_names_them_and_fails() {
        let mut outcome = Outcome {
            cluster: Uuid::nil(),
            recovery_point: 0,
            volumes: Vec::new(),
            missing_blobs: 0,
            corrupt_blobs: Vec::new(),
            unreadable_blobs: BTreeMap::new(),
            unchecked_blobs: 0,
            check_error: None,
            lost_partitions: Vec::new(),
            is_read_only: false,
            problems: Vec::new(),
            damage: Damage::default(),
        };
        assert!(outcome.is_as_promised());
        outcome.lost_partitions = vec![3];
        assert!(!outcome.is_as_promised());
        assert!(outcome.text(None).contains("lost: all volumes of these metadata partitions: 3;"));
    }
}
