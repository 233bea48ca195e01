//! `holdfast fsck` of a running cluster: the metadata leader checks that every file has its copies.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use daemon::admin_client::admin;
use status::admin::{AdminAnswer, AdminRequest, CheckPage, FaultyFile, FileFault};
use types::ByteSize;

use super::Findings;
use crate::damage::printable;
use crate::progress::Progress;

/// Checks all files through the leader behind `socket`.
pub(super) async fn check(socket: &Path) -> anyhow::Result<Findings> {
    let (mut pages, mut cursor) = (Pages::default(), None);
    let mut progress = Progress::new("extents");
    loop {
        let answer = admin(socket, AdminRequest::Check { cursor }).await.context("cannot check the files")?;
        let AdminAnswer::Checked(mut page) = answer else {
            bail!("cannot check the files: unexpected response from the metadata leader: {answer:?}");
        };
        cursor = page.next.take();
        pages.add(page);
        progress.at(pages.extents, pages.extents);
        if cursor.is_none() {
            return Ok(pages.findings());
        }
    }
}

/// The sum of the pages so far.
#[derive(Default)]
struct Pages {
    extents: u64,
    degraded: u64,
    /// By volume and inode number.
    files: BTreeMap<(String, u64), File>,
}

/// A file that cannot be read in full.
#[derive(Default)]
struct File {
    path: Option<String>,
    lost: u64,
    unavailable: u64,
}

impl Pages {
    fn add(&mut self, page: CheckPage) {
        self.extents += page.extents;
        self.degraded += page.degraded;
        for FaultyFile { volume, ino, path, fault, bytes } in page.files {
            let file = self.files.entry((volume, ino)).or_default();
            file.path = path;
            match fault {
                FileFault::Lost => file.lost += bytes,
                // A fault that only a newer release knows is not reported as permanent.
                _ => file.unavailable += bytes,
            }
        }
    }

    fn findings(self) -> Findings {
        let (mut problems, mut damaged_files) = (Vec::new(), Vec::new());
        for ((volume, ino), file) in &self.files {
            let path = file.path.as_deref().map_or_else(|| format!("unlinked inode {ino}"), printable);
            if file.lost > 0 {
                let lost = ByteSize(file.lost);
                damaged_files.push(format!("{path}: in volume {volume}, {lost} of its data cannot be read"));
            }
            if file.unavailable > 0 {
                problems.push(format!(
                    "unavailable: {path}: in volume {volume}, {} of its data is only on unavailable disks",
                    ByteSize(file.unavailable)
                ));
            }
        }
        if !damaged_files.is_empty() {
            problems.push(format!(
                "files with lost data: {}; delete them, or restore them from a file backup",
                damaged_files.len()
            ));
        }
        if self.degraded > 0 {
            problems.push(format!(
                "extents that can be read but lack a copy: {}; `holdfast status` shows the rebuild",
                self.degraded
            ));
        }
        let rest = "checksums, which the scrub verifies, and the consistency of the metadata, which `holdfast \
             fsck` checks on a stopped replica";
        Findings {
            problems,
            damaged_files,
            extents: self.extents,
            not_checked: Some(rest.to_owned()),
            ..Findings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use status::admin::{CheckPage, FaultyFile, FileFault};

    use super::Pages;

    #[test]
    fn a_file_on_several_pages_is_listed_once_and_on_one_line() {
        let file = |volume: &str, fault| FaultyFile {
            volume: volume.into(),
            ino: 5,
            path: Some("/a\nb".into()),
            fault,
            bytes: 1 << 20,
        };
        let mut pages = Pages::default();
        for files in [
            vec![file("one", FileFault::Lost)],
            vec![file("one", FileFault::Lost), file("two", FileFault::Unavailable)],
        ] {
            pages.add(CheckPage { extents: 3, files, ..CheckPage::default() });
        }
        let found = pages.findings();
        let lost = format!("/a\\nb: in volume one, {} of its data cannot be read", types::ByteSize(2 << 20));
        assert_eq!((found.extents, found.damaged_files), (6, vec![lost]));
        assert_eq!(found.problems.len(), 2, "{:?}", found.problems);
        assert!(found.problems[0].starts_with("unavailable: /a\\nb: in volume two"), "{:?}", found.problems);
        assert!(Pages::default().findings().problems.is_empty());
    }
}
