//! The result of `holdfast fsck`. The crate `recovery` checks stopped data directories.

pub mod online;

use serde::Serialize;
use types::ByteSize;

use crate::damage::Damage;

/// What a check found.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Findings {
    /// One sentence per problem; empty if there are none.
    pub problems: Vec<String>,
    /// Present files with lost data. Each entry begins with the path, or in an online check with the volume.
    pub damaged_files: Vec<String>,
    /// All files and snapshots that cannot be read.
    #[serde(flatten)]
    pub damage: Damage,
    /// The text about them, as far as it is not among the problems.
    #[serde(skip)]
    pub lines: Vec<String>,
    /// Some data has a copy in the bucket.
    #[serde(skip)]
    pub uses_bucket: bool,
    /// Volumes whose rows were checked.
    pub volumes: u64,
    /// Extents that files use, each of which was read.
    pub extents: u64,
    /// Fragments on the disks, each of which was read.
    pub fragments: u64,
    /// Bytes that were read from the disks.
    pub bytes: u64,
    /// Fragments that no file uses; they are freed when `up` runs.
    pub garbage_fragments: u64,
    /// Their bytes.
    pub garbage_bytes: u64,
    /// Extents that are only in the bucket, and were not read.
    pub offloaded_extents: u64,
    /// Whether every blob was looked for in the bucket.
    pub is_bucket_checked: bool,
    /// The blobs that are missing or damaged.
    pub damaged_blobs: u64,
    /// What this kind of check does not cover, and how to check it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_checked: Option<String>,
}

impl Findings {
    /// Records how many blobs are missing or damaged.
    pub fn note_damaged_blobs(&mut self, blobs: u64) {
        self.damaged_blobs = blobs;
        self.problems.extend((blobs > 0).then(|| {
            format!(
                "missing or damaged blobs in the bucket: {blobs}; data that the disks still have is uploaded again"
            )
        }));
    }

    /// What was not checked in the bucket.
    fn bucket_gap(&self) -> Option<String> {
        let what = match (self.is_bucket_checked, self.offloaded_extents) {
            (_, 0) if !self.uses_bucket => return None,
            (true, _) => return Some("checksums in the bucket, which every read verifies".to_owned()),
            (false, 0) => "the copies in the bucket".to_owned(),
            (false, extents) => {
                format!("{} that only the bucket has", status::text::count(extents, "extent"))
            }
        };
        Some(format!("{what}; `holdfast fsck` looks for them on a running leader, or with --bucket"))
    }
}

/// The findings as lines of text.
pub fn for_people(findings: &Findings) -> String {
    let mut text = String::new();
    for line in findings.problems.iter().chain(&findings.lines) {
        text.push_str(&format!("{line}\n"));
    }
    let Findings { volumes, extents, fragments, .. } = *findings;
    match &findings.not_checked {
        Some(rest) => {
            let counts = [("volumes", volumes), ("extents", extents), ("fragments", fragments)];
            for (what, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
                text.push_str(&format!("{what} checked: {count}\n"));
            }
            text.push_str(&format!("not checked: {rest}\n"));
        }
        None => text.push_str(&format!(
            "volumes {volumes}, extents {extents}, fragments {fragments}, {} read; unreferenced fragments to \
             be freed: {} ({})\n",
            ByteSize(findings.bytes),
            findings.garbage_fragments,
            ByteSize(findings.garbage_bytes)
        )),
    }
    text.extend(findings.bucket_gap().map(|what| format!("not checked: {what}\n")));
    text.push_str(&match findings.problems.len() {
        0 if findings.not_checked.is_some() || findings.uses_bucket => {
            "no problems in what was checked\n".to_string()
        }
        0 => "clean\n".to_string(),
        1 => "1 problem\n".to_string(),
        problems => format!("{problems} problems\n"),
    });
    text
}
