//! `holdfast fsck` of a running server: it checks that every file and every snapshot has its copies.

use status::admin::{CheckPage, FaultyFile, FileFault};
use status::text::{count, escaped};

use super::Findings;
use crate::damage::{Damage, by_volume, line};

/// What the sum of the pages of a server's check amounts to.
pub fn findings(checked: CheckPage) -> Findings {
    let CheckPage {
        extents, degraded, offloaded, is_extended, blobs, damaged_blobs, is_bucket_checked, ..
    } = checked;
    let damage = Damage::from(checked);
    let (lost, others): (Vec<&FaultyFile>, Vec<_>) =
        damage.files.iter().partition(|file| file.fault == FileFault::Lost);
    let mut problems: Vec<String> = others.into_iter().map(|file| line(file, by_volume)).collect();
    problems.extend(damage.advice());
    if degraded > 0 {
        let extents = count(degraded, "readable extent");
        problems.push(format!("copies of {extents} are missing; `holdfast status` shows the rebuild"));
    }
    let bucket = if is_bucket_checked { "" } else { "any bucket, " };
    let mut rest = format!(
        "checksums, which the scrub verifies, {bucket}and the consistency of the metadata, which `holdfast fsck` checks on a \
         stopped data directory"
    );
    match is_extended {
        true => problems.extend(damage.skipped.iter().map(|what| escaped(&format!("cannot check {what}")))),
        // That is no fault of the cluster, so the exit code stays as it was in that release.
        false => rest.extend(damage.skipped.iter().map(|what| format!("; {what}"))),
    }
    let mut findings = Findings {
        problems,
        damaged_files: damage.lost_files().map(by_volume).collect(),
        lines: lost.into_iter().map(|file| line(file, by_volume)).chain(damage.notes()).collect(),
        extents,
        offloaded_extents: offloaded,
        not_checked: Some(rest),
        is_bucket_checked,
        uses_bucket: blobs > 0,
        damage,
        ..Findings::default()
    };
    findings.note_damaged_blobs(damaged_blobs);
    findings
}

#[cfg(test)]
mod tests {
    use status::admin::{CheckPage, FaultyFile, FileFault};
    use status::damage::{DamagedBackup, DamagedSnapshot, SnapshotRange};

    use super::findings;
    use crate::damage::tests::{file, page};
    use crate::fsck::for_people;

    #[test]
    fn every_fault_is_a_problem_but_only_lost_data_is_damage() {
        let counts = |page: CheckPage| {
            let found = findings(page);
            (found.problems.len(), found.damaged_files.len())
        };
        assert_eq!(counts(page(vec![])), (0, 0));
        assert_eq!(counts(CheckPage { degraded: 3, ..page(vec![]) }), (1, 0));
        assert_eq!(
            counts(CheckPage { skipped: vec!["volume v: it is down".into()], ..page(vec![]) }),
            (1, 0)
        );
        assert_eq!(counts(page(vec![file(5, FileFault::Unavailable)])), (1, 0));
        assert_eq!(counts(page(vec![file(5, FileFault::Missing)])), (2, 0));
        assert_eq!(counts(page(vec![file(5, FileFault::Lost), file(6, FileFault::Lost)])), (1, 2));
        let range = SnapshotRange { first: "s".into(), last: "s".into(), count: 1 };
        let files = vec![FaultyFile { snapshots: Some(range), ..file(5, FileFault::Lost) }];
        let snapshots =
            vec![DamagedSnapshot { volume: "v".into(), name: "s".into(), fault: FileFault::Lost }];
        assert_eq!(counts(CheckPage { snapshots, ..page(files) }), (1, 0), "the present file is intact");
    }

    #[test]
    fn a_bucket_is_checked_or_named_as_unchecked() {
        let text = |page| for_people(&findings(page));
        let unchecked = text(CheckPage { offloaded: 2, ..page(vec![]) });
        assert!(unchecked.contains("not checked: 2 extents that only the bucket has"), "{unchecked}");
        let checked = CheckPage { offloaded: 2, blobs: 1, is_bucket_checked: true, ..page(vec![]) };
        assert!(!text(checked.clone()).contains("any bucket"));
        assert_eq!(findings(CheckPage { damaged_blobs: 1, ..checked }).problems.len(), 1);
    }

    #[test]
    fn every_fault_of_a_backup_is_a_problem() {
        for fault in [FileFault::Lost, FileFault::Missing, FileFault::Unavailable] {
            let found = findings(CheckPage { backups: vec![DamagedBackup { id: 7, fault }], ..page(vec![]) });
            assert_eq!(found.problems.len(), 1, "{fault:?}");
            assert_eq!(found.problems[0].contains("release"), fault == FileFault::Lost, "{fault:?}");
        }
    }

    #[test]
    fn a_check_that_left_something_out_does_not_say_clean() {
        let text = for_people(&findings(CheckPage::default()));
        assert!(
            !text.contains("clean") && text.contains("checksums") && text.contains("snapshots"),
            "{text}"
        );
    }
}
