//! Ranges that the source could not read. They must not stop the other files, and must not be restored as zeros or as an older
//! version. So the index marks them as unreadable, and the backup is partial.
//!
//! A repair changes no metadata, so no export would list such a range again. Each backup therefore tries the ranges of its
//! predecessor. The manifest remembers their files, so that finding them needs no scan of the whole index.

use std::collections::BTreeSet;

use backup_format::{Content, Entry, Index, Keys, Scan, VolumeManifest};
use namespace::replication::{Gap, PAYLOAD_MAX};
use serde::{Deserialize, Serialize};
use types::Ino;

use crate::Error;

/// The most inodes that are remembered for a volume.
const SUSPECTS_MAX: usize = 1_000;

/// The most paths in a manifest for a volume.
const NAMED_MAX: usize = 100;

/// The files that may have unreadable ranges.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Suspects {
    inodes: BTreeSet<u64>,
    /// Whether there are more, so that any file may have them.
    has_more: bool,
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    pub(super) fn insert(&mut self, ino: Ino) {
        self.inodes.insert(ino.0);
        if self.inodes.len() > SUSPECTS_MAX {
            self.inodes.pop_last();
            self.has_more = true;
        }
    }

    /// Scans the ranges of these files.
    pub(super) fn scan(&self, index: &Index) -> Scan {
        index.scan(match self.has_more {
            true => vec![Keys::all_ranges()],
            false => self.inodes.iter().map(|ino| Keys::ranges(Ino(*ino))).collect(),
        })
    }

    /// Keeps only the files that have unreadable ranges in a finished index, and lists them in the manifest.
    pub(super) async fn confirm(&mut self, index: &Index, volume: &mut VolumeManifest) -> Result<(), Error> {
        if self.is_empty() {
            return Ok(());
        }
        let (mut scan, mut found, mut count, mut last) = (self.scan(index), Suspects::default(), 0, None);
        while let Some(Gap { ino, .. }) = next(&mut scan).await? {
            count += u64::from(last.replace(ino) != Some(ino));
            found.insert(ino);
        }
        let named: BTreeSet<Ino> = found.inodes.iter().take(NAMED_MAX).copied().map(Ino).collect();
        let paths =
            if named.is_empty() { Vec::new() } else { index.paths(&named).await?.into_values().collect() };
        (volume.unreadable_files, volume.unreadable_paths, *self) = (count, paths, found);
        Ok(())
    }
}

/// The next unreadable range of a scan.
pub(super) async fn next(scan: &mut Scan) -> Result<Option<Gap>, Error> {
    while let Some(entry) = scan.next().await? {
        if let Entry::Range { ino, offset, len, content: Content::Unreadable } = entry {
            return Ok(Some(Gap { ino, offset, len: len.min(PAYLOAD_MAX as u64) as u32 }));
        }
    }
    Ok(None)
}
