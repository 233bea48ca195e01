//! What a recovery point brings back, and what it lacks.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use anyhow::{Context, bail};
use bucket::Recovery;
use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::{Answer, ObjectState, Query, Rows, query};
use placement::check::offline::Faults;
use serde::Serialize;
use types::{ByteSize, ObjectId, VolumeId};
use uuid::Uuid;

use crate::damage::{self, Damage};
use crate::progress::Progress;
use crate::table::Table;
use crate::text::{count, escaped, time};

/// Blobs that are looked for at a time, and rows of objects that are read at a time.
const AT_ONCE: usize = 16;
const PAGE: u32 = 1_024;

/// The most damaged files of a volume that the text lists.
const LISTED_MAX: usize = 20;

#[derive(Serialize)]
pub(super) struct Outcome {
    cluster: Uuid,
    /// Seconds since 1970.
    recovery_point: u64,
    pub(super) volumes: Vec<Volume>,
    missing_blobs: usize,
    /// Inconsistencies of the metadata.
    problems: Vec<String>,
    #[serde(flatten)]
    damage: Damage,
}

#[derive(Serialize)]
pub(super) struct Volume {
    name: String,
    pub(super) id: u32,
    tier: &'static str,
    used_bytes: u64,
    /// Whether the recovery point has waited for all of its data.
    is_covered: bool,
    /// Stored bytes that are not in the bucket, those of snapshots included.
    lost_bytes: u64,
    damaged_files: Vec<String>,
}

impl Outcome {
    /// Checks the rebuilt rows, and looks for each blob that they name.
    pub(super) async fn of(point: &Recovery, rows: &dyn Rows) -> anyhow::Result<Outcome> {
        let (root, missing) =
            (point.root(), missing_blobs(point, rows).await.context("cannot check the blobs")?);
        let Answer::Volumes(mut all) = query(rows, &Query::Volumes)? else {
            bail!("unexpected result of the volume query")
        };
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
                if is_alive && row.blob.is_none_or(|blob| missing.contains(&blob.object)) {
                    faults.note(row.id, 1, 0, 0);
                    lost_bytes += u64::from(row.stored_len);
                }
                true
            })?;
            volumes.push(Volume {
                name: String::from_utf8_lossy(&volume.name).into_owned(),
                id: volume.id.0,
                tier: volume.options.tier.as_str(),
                used_bytes: volume.used,
                is_covered: root.covered.contains(&volume.id.0),
                lost_bytes,
                damaged_files: Vec::new(),
            });
        }
        let damage = Damage::from(faults.list(rows).context("cannot list the damaged files")?);
        let mut lost: HashMap<&str, Vec<String>> = HashMap::new();
        damage
            .lost_files()
            .for_each(|file| lost.entry(&file.volume).or_default().push(damage::without_volume(file)));
        for volume in &mut volumes {
            volume.damaged_files = lost.remove(volume.name.as_str()).unwrap_or_default();
        }
        Ok(Outcome {
            cluster: root.cluster,
            recovery_point: root.time,
            volumes,
            missing_blobs: missing.len(),
            problems,
            damage,
        })
    }

    /// Whether everything that was uploaded is there.
    pub(super) fn is_as_promised(&self) -> bool {
        self.problems.is_empty()
            && self.missing_blobs == 0
            && self.volumes.iter().all(|volume| !volume.is_covered || volume.lost_bytes == 0)
    }

    /// `data` is the new directory; a rehearsal has none.
    pub(super) fn text(&self, data: Option<&Path>) -> String {
        let mut table = Table::new(&["VOLUME", "TIER", "DATA", "LOST", "DAMAGED FILES"]);
        let mut lines = self.problems.clone();
        for Volume { name, tier, used_bytes, lost_bytes, damaged_files, .. } in &self.volumes {
            let sizes = [used_bytes, lost_bytes].map(|bytes| ByteSize(*bytes).to_string());
            table.row(
                [name.clone(), (*tier).to_owned()]
                    .into_iter()
                    .chain(sizes)
                    .chain([damaged_files.len().to_string()]),
            );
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
        lines.extend(self.damage.notes());
        lines.extend(self.damage.skipped.iter().map(|what| escaped(&format!("not checked: {what}"))));
        lines.push(
            "not checked: the checksums of file data in the bucket, which every read verifies".to_owned(),
        );
        lines.extend(
            (self.missing_blobs > 0)
                .then(|| format!("the bucket lacks {}", count(self.missing_blobs as u64, "blob"))),
        );
        let point = format!("cluster {} as of {}", self.cluster, time(self.recovery_point));
        lines.push(match data {
            None => format!("a rebuild would bring back {point}; nothing was changed"),
            Some(data) => format!(
                "rebuilt {point}\nstart `holdfast up` or `holdfast metadata serve` with --data {}, the same bucket and empty disks",
                data.display()
            ),
        });
        format!("{table}{}\n", lines.join("\n"))
    }
}

async fn missing_blobs(point: &Recovery, rows: &dyn Rows) -> anyhow::Result<BTreeSet<ObjectId>> {
    let (mut missing, mut first, mut done, mut progress) =
        (BTreeSet::new(), ObjectId(0), 0, Progress::new("objects checked"));
    loop {
        let (question, parse) = namespace::objects_from(first, PAGE);
        let Answer::Rows(found) = query(rows, &question)? else {
            bail!("unexpected result of the object query")
        };
        let page = parse(&found)?;
        let Some((last, _)) = page.last() else { return Ok(missing) };
        (first, done) = (ObjectId(last.0 + 1), done + page.len() as u64);
        let stored = page.into_iter().filter(|(_, object)| object.state == ObjectState::Stored);
        let looks = stored.map(|(id, object)| async move {
            point.has_blob(id, object.bytes).await.map(|has| (!has).then_some(id))
        });
        missing.extend(
            stream::iter(looks)
                .buffer_unordered(AT_ONCE)
                .try_collect::<Vec<_>>()
                .await?
                .into_iter()
                .flatten(),
        );
        progress.at(done, done);
    }
}
