use std::fs;

use tooling::suite::Suite;
use tooling::suite::Tier::{self, Full, Gate, Smoke};

use super::{Durations, Entry, Kind, Reasons, check_areas, choose, dev_build, files};

/// The suites that are chosen and left out for a file of this workspace.
fn choice(path: &str, tier: Tier) -> anyhow::Result<[String; 2]> {
    let entry = |name: &str, tier, kind| Entry {
        suite: Suite { exclusive: name.starts_with("cluster"), ..Suite::new(name, tier) },
        kind,
        number: 0,
    };
    let mut catalog = vec![entry("verify", Gate, Kind::Verify)];
    for package in ["types", "backup", "operator", "holdfast"] {
        catalog.push(entry(&format!("unit::{package}"), Gate, Kind::Unit { package: package.into() }));
    }
    let system = [
        ("crash", Gate),
        ("volume-backups::lock", Full),
        ("cluster::smoke", Smoke),
        ("cluster::doctor", Full),
        ("cluster::snapshots", Full),
        ("cluster::kms", Full),
    ];
    catalog.extend(system.map(|(name, tier)| entry(name, tier, Kind::System)));
    let (crates, durations) = (dev_build::crates()?, Durations::default().with("verify 1 -\ncrash 1 -")?);
    let changes = files::describe([path.to_owned()].into(), &crates)?;
    let choice = choose(&catalog, &crates, &changes, &durations, tier);
    let names = |suites: Reasons| Vec::from_iter(suites.keys().map(|at| &*catalog[*at].suite.name)).join(" ");
    Ok([choice.chosen, choice.left_out].map(names))
}

#[test]
fn a_change_selects_its_dependents_and_its_system_suites() -> anyhow::Result<()> {
    for (path, expected) in [
        (
            "crates/backup/backup/src/lib.rs",
            "verify unit::backup unit::holdfast volume-backups::lock cluster::kms",
        ),
        ("crates/testing/memory-store/data.bin", "verify unit::backup"),
        ("CONTRIBUTING.md", "verify"),
    ] {
        assert_eq!(choice(path, Gate)?, [expected, ""], "{path}");
    }
    assert!(choice("docs/reference/metrics.md", Gate)?[0].contains("unit::operator"));
    Ok(())
}

#[test]
fn a_change_to_the_core_is_related_to_the_whole_full_tier() -> anyhow::Result<()> {
    let later = "cluster::doctor cluster::snapshots cluster::kms";
    for (path, first) in [
        ("crates/mount/fuse/src/deleted.rs", "verify unit::holdfast"),
        ("e2e/src/system/volume_backups/lock.rs", "verify"),
    ] {
        let chosen = format!("{first} crash volume-backups::lock cluster::smoke");
        assert_eq!(choice(path, Gate)?, [chosen.as_str(), later], "{path}");
        assert_eq!(choice(path, Full)?, [format!("{chosen} {later}"), String::new()], "{path}");
    }
    Ok(())
}

#[test]
fn an_unknown_file_selects_all_that_ci_runs() -> anyhow::Result<()> {
    let all = "verify unit::types unit::backup unit::operator unit::holdfast crash volume-backups::lock cluster::smoke";
    for path in ["Cargo.lock", "new/file", "crates/testing/deleted/src/lib.rs"] {
        assert_eq!(choice(path, Gate)?, [all, "cluster::doctor cluster::snapshots cluster::kms"], "{path}");
    }
    Ok(())
}

#[test]
fn listed_suites_get_the_time_first() -> anyhow::Result<()> {
    let [chosen, left_out] = choice("crates/admin/kms/src/lib.rs", Gate)?;
    assert!(chosen.ends_with("crash cluster::smoke cluster::kms"), "{chosen}");
    assert_eq!(left_out, "volume-backups::lock cluster::doctor cluster::snapshots");
    assert!(choice("docs/use/kms.md", Gate)?[0].ends_with(" cluster::kms"));
    Ok(())
}

#[test]
fn each_suite_of_the_full_tier_needs_an_area() {
    let catalog = [("nodes::new", Full), ("unlisted-short", Gate), ("unlisted-slow", Full)]
        .map(|(name, tier)| Entry { suite: Suite::new(name, tier), kind: Kind::System, number: 0 });
    let findings = check_areas(&catalog).join("\n");
    let is_found = ["nodes::new", "unlisted-short", "unlisted-slow"].map(|name| findings.contains(name));
    assert_eq!(is_found, [false, false, true]);
}

#[test]
fn the_time_goes_to_the_closest_suite_and_the_others_are_named() -> anyhow::Result<()> {
    let chosen = "verify unit::operator unit::holdfast cluster::smoke cluster::snapshots";
    assert_eq!(choice("operator/src/snapshot.rs", Gate)?, [chosen, "cluster::doctor cluster::kms"]);
    assert_eq!(choice("operator/src/snapshot.rs", Full)?[1], "");
    Ok(())
}

#[test]
fn committed_renamed_deleted_and_untracked_files_count() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (root, commit) = (dir.path(), "-c user.name=test -c user.email= -c commit.gpgsign=false commit -m a");
    for name in ["same", "edited", "deleted", "old"] {
        fs::write(root.join(name), name)?;
    }
    for line in ["init -b main", "add .", commit, "switch -c topic", "mv old new", commit] {
        files::git(root, &Vec::from_iter(line.split(' ')))?;
    }
    fs::remove_file(root.join("deleted"))?;
    ["edited", "not tracked"].iter().try_for_each(|name| fs::write(root.join(name), ""))?;
    let since = |base| files::since(root, &files::base(root, base)?).map(Vec::from_iter);
    assert_eq!(since(None)?, ["deleted", "edited", "new", "not tracked", "old"]);
    assert_eq!(since(Some("HEAD"))?, ["deleted", "edited", "not tracked"]);
    assert!(since(Some("typo")).is_err());
    Ok(())
}
