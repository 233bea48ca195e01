//! pjdfstest: what POSIX says about each system call on names, modes, owners and times.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use tooling::{setup, shell, tree};

use super::ways::Way;
use super::{Run, Tally};

/// All but the tests that remount read-only (ext4 skips them too), and [`NOT_ON_FUSE`].
const PASSED: u64 = 384;
const SKIPPED: u64 = 14;

/// It asks pathconf(3) for the greatest number of links, and glibc knows that of no FUSE filesystem.
/// docs/design/fuse.md
const NOT_ON_FUSE: &str = "link::link_count_max";

const FEATURES: [&str; 5] =
    ["posix_fallocate", "utime_now", "utimensat", "rename_ctime", "stat_st_birthtime"];

const SETTINGS: &str = r#"[settings]
naptime = 0.01
allow_remount = false

[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]
"#;

/// The configuration for a filesystem with these optional features.
pub fn config(features: &[&str]) -> String {
    let features: Vec<_> = features.iter().map(|feature| format!("{feature} = {{}}\n")).collect();
    format!("[features]\n{}\n{SETTINGS}", features.concat())
}

/// Runs the whole suite in each way in which a mount is served.
pub fn run(run: &Run, tally: &mut Tally, ways: &[Way]) -> anyhow::Result<()> {
    for way in ways {
        println!("pjdfstest: {}", way.name);
        let scratch = run.scratch("pjdfstest")?;
        way.serve(&scratch, "1GiB", tally, |served, tally| suite(&scratch, served.mount(), tally))?;
    }
    Ok(())
}

/// Runs the whole suite on a mount.
pub fn suite(scratch: &Path, mount: &Path, tally: &mut Tally) -> anyhow::Result<()> {
    let config = scratch.join("pjdfstest.toml");
    std::fs::write(&config, self::config(&FEATURES)).context("write its configuration")?;
    // Links between filesystems need a second one.
    let elsewhere = tree::scratch()?.join("elsewhere");
    std::fs::create_dir_all(&elsewhere).context("make the other folder")?;
    let mut command = Command::new(setup::program("pjdfstest"));
    command.arg("-c").arg(&config).arg("-p").arg(mount).arg("-s").arg(&elsewhere);
    let output = shell::output(&mut command)?;
    let text = shell::printed(&output);
    let Report { passed, skipped, failed, other_skips } = read(&text)?;
    println!("pjdfstest: {passed} passed, {} failed, {skipped} skipped", failed.len());
    tally.passed += passed;
    if failed.is_empty() && (passed != PASSED || skipped != SKIPPED || !other_skips.is_empty()) {
        let found = format!(
            "{passed} passed and {skipped} skipped instead of {PASSED} and {SKIPPED}; skipped beyond these {other_skips:?}"
        );
        println!("pjdfstest: {found}");
        tally.fail("all tests", found);
    }
    for (test, error) in failed {
        println!("pjdfstest: {test} FAILED: {error}");
        tally.fail(test, error);
    }
    Ok(())
}

/// What pjdfstest prints of its tests.
#[derive(PartialEq, Eq, Debug)]
pub struct Report {
    pub passed: u64,
    pub skipped: u64,
    /// Each failed one with its panic.
    pub failed: Vec<(String, String)>,
    /// Tests that should not have been skipped.
    other_skips: Vec<String>,
}

/// Parses the output of pjdfstest.
pub fn read(text: &str) -> anyhow::Result<Report> {
    let Some(summary) = text.lines().rev().find_map(|line| line.trim().strip_prefix("Summary: ")) else {
        bail!("pjdfstest printed no summary:\n{text}");
    };
    let count = |word: &str| -> anyhow::Result<u64> {
        summary
            .split(", ")
            .find_map(|part| part.strip_suffix(word)?.trim().parse().ok())
            .with_context(|| format!("no number of {word} in {summary:?}"))
    };
    let other_skips = text
        .lines()
        .filter_map(|line| line.trim_end().strip_suffix("skipped"))
        .map(str::trim)
        .filter(|name| !name.contains("::erofs_") && *name != NOT_ON_FUSE)
        .map(str::to_owned)
        .collect();
    // The line below that of a failed test has its panic.
    let failed = text
        .lines()
        .zip(text.lines().skip(1))
        .filter_map(|(line, next)| Some((line.trim_end().strip_suffix("FAILED")?.trim(), next.trim())))
        .map(|(test, error)| (test.to_owned(), error.to_owned()))
        .collect();
    Ok(Report { passed: count("passed")?, skipped: count("skipped")?, failed, other_skips })
}

#[cfg(test)]
mod tests {
    use super::{Report, read};

    #[test]
    fn the_summary_is_read() {
        let text = "a::erofs_named   skipped\nlink::link_count_max  skipped\nb::exdev   skipped\nc::sticky   FAILED\n\tleft: 1\n\nSummary: 1 failed, 2 skipped, 383 passed, 0 expected failures, 386 total\n";
        let wanted = Report {
            passed: 383,
            skipped: 2,
            failed: vec![("c::sticky".into(), "left: 1".into())],
            other_skips: vec!["b::exdev".into()],
        };
        assert_eq!(read(text).expect("a summary"), wanted);
        assert!(read("died").is_err());
    }
}
