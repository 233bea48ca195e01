//! `holdfast fsck` of a running cluster: the metadata leader checks that every file has its copies.

use status::admin::{CheckPage, FileFault};

use super::Findings;
use crate::check::{all, describe};
use crate::server::Server;
use crate::text::count;

/// Checks all files through the leader.
pub(super) async fn check(server: &Server) -> anyhow::Result<Findings> {
    all(server).await.map(|checked| findings(&checked))
}

fn findings(checked: &CheckPage) -> Findings {
    let (mut problems, mut damaged_files) = (Vec::new(), Vec::new());
    for file in &checked.files {
        match file.fault {
            FileFault::Lost => damaged_files.push(describe(file)),
            FileFault::Unavailable | FileFault::Unknown => {
                problems.push(format!("unavailable: {}", describe(file)))
            }
        }
    }
    if !damaged_files.is_empty() {
        let files = count(damaged_files.len() as u64, "file");
        problems.push(format!(
            "data of {files} is lost; delete the damaged files, or restore them from a file backup"
        ));
    }
    if checked.degraded > 0 {
        let extents = count(checked.degraded, "readable extent");
        problems.push(format!("copies of {extents} are missing; `holdfast status` shows the rebuild"));
    }
    let rest = "checksums, which the scrub verifies, and the consistency of the metadata, which `holdfast fsck` \
         checks on a stopped replica";
    Findings {
        problems,
        damaged_files,
        extents: checked.extents,
        not_checked: Some(rest.to_owned()),
        ..Findings::default()
    }
}

#[cfg(test)]
mod tests {
    use status::admin::{CheckPage, FaultyFile, FileFault};

    use super::findings;

    #[test]
    fn every_fault_is_a_problem_but_only_lost_data_is_damage() {
        let counts = |faults: &[FileFault], degraded| {
            let file = |fault: &FileFault| FaultyFile {
                volume: "v".into(),
                ino: 5,
                path: None,
                fault: *fault,
                bytes: 1,
            };
            let found = findings(&CheckPage {
                degraded,
                files: faults.iter().map(file).collect(),
                ..CheckPage::default()
            });
            (found.problems.len(), found.damaged_files.len())
        };
        assert_eq!(counts(&[], 0), (0, 0));
        assert_eq!(counts(&[], 3), (1, 0));
        assert_eq!(counts(&[FileFault::Unavailable], 0), (1, 0));
        assert_eq!(counts(&[FileFault::Lost, FileFault::Lost], 0), (1, 2));
    }
}
