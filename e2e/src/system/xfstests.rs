//! The generic tests in the quick group of xfstests, from the checkout that `HOLDFAST_XFSTESTS` names.
//!
//! They run in a sandbox (`xfstests/sandbox.sh`). When a test exceeds its time, the sandbox is killed, and a new one continues
//! with the next test.

mod report;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tooling::setup::{self, Package};
use tooling::{shell, tree};

use self::report::Verdict;
use super::expected::TestList;
use super::{Run, Tally, seconds_in};
use crate::harness::child::OwnedChild;
use crate::harness::served::Up;

const CHECKOUT: &str = "HOLDFAST_XFSTESTS";

const FAILURES: &str = include_str!("xfstests/failures.txt");
const SHARED_FAILURES: &str = include_str!("xfstests/shared-failures.txt");
const EXCLUDED: &str = include_str!("xfstests/excluded.txt");

/// For each part, and 170 in all. Fewer would mean that xfstests skipped whole groups.
const PASSED_MIN: [usize; PARTS] = [25, 31, 25, 27, 33, 29];

/// The tests are dealt out to this many suites, so that each fits into a shard.
pub const PARTS: usize = 6;

/// The size of each of the two volumes' disks.
const CAPACITY: &str = "1500MiB";

/// How often the log is read.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// What building and running xfstests needs.
const PACKAGES: &[Package] = &[
    ("attr", &["/usr/bin/setfattr"]),
    ("automake", &["/usr/bin/automake"]),
    ("bc", &["/usr/bin/bc"]),
    ("gawk", &["/usr/bin/gawk"]),
    ("libaio-dev", &["/usr/include/libaio.h"]),
    ("libcap-dev", &["/usr/include/sys/capability.h"]),
    ("libcap2-bin", &["/usr/sbin/setcap", "/sbin/setcap"]),
    ("libgdbm-compat-dev", &["/usr/include/ndbm.h"]),
    ("libtool-bin", &["/usr/bin/libtool"]),
    ("liburing-dev", &["/usr/include/liburing.h"]),
    ("pkg-config", &["/usr/bin/pkg-config"]),
    ("psmisc", &["/usr/bin/killall"]),
    ("uuid-dev", &["/usr/include/uuid/uuid.h"]),
    ("xfslibs-dev", &["/usr/include/xfs/xfs.h"]),
    ("xfsprogs", &["/usr/sbin/xfs_io"]),
];

/// Runs one of the [`PARTS`], counted from 0, on exclusive mounts or on shared ones in the mode `cached`.
///
/// Any part runs a test that is selected by name.
pub fn run(run: &Run, tally: &mut Tally, is_shared: bool, part: usize) -> anyhow::Result<()> {
    let checkout = setup::given(CHECKOUT, "a checkout of xfstests")?;
    let all = build(&checkout)?;
    let mut tests: Vec<&str> = all.iter().map(String::as_str).filter(|test| tally.selects(test)).collect();
    ensure!(!tests.is_empty(), "the quick group has no such test; names have the form generic-001");
    let is_whole = tests.len() == all.len();
    if is_whole {
        let excluded = TestList::parse(EXCLUDED)?;
        tests.retain(|test| excluded.reason(test).is_none());
        tests = tests.into_iter().skip(part).step_by(PARTS).collect();
    }
    let expected = expected_failures(is_shared)?;
    let limit = seconds_in("HOLDFAST_XFSTESTS_SECONDS", 600)?;
    let sandbox = Sandbox { checkout, work: run.scratch("xfstests")?, is_shared, limit };

    let (mut done, mut passed, mut not_run) = (0, 0, 0);
    while done < tests.len() {
        done += sandbox.check(&tests[done..], |test, verdict, took| {
            passed += usize::from(*verdict == Verdict::Passed);
            match verdict {
                Verdict::NotRun(_) if is_whole && expected.reason(test).is_none() => not_run += 1,
                _ => _ = tally.report("xfstests", test, took, judge(&expected, test, verdict)),
            }
        })?;
    }
    if is_whole {
        let failing = tests.iter().filter(|test| expected.reason(test).is_some()).count();
        println!("xfstests: {passed} passed, {failing} are expected to fail, {not_run} do not apply");
        let fewest = PASSED_MIN[part];
        ensure!(passed >= fewest, "only {passed} tests passed; at least {fewest} must");
    }
    sandbox.check_volumes()
}

fn expected_failures(is_shared: bool) -> anyhow::Result<TestList> {
    TestList::parse(&[FAILURES, if is_shared { SHARED_FAILURES } else { "" }].join("\n"))
}

/// Builds the checkout, and returns the names of the group's tests.
fn build(checkout: &Path) -> anyhow::Result<Vec<String>> {
    setup::packages(PACKAGES)?;
    shell::read(Command::new("make").current_dir(checkout)).context("build xfstests")?;
    let groups = fs::read_to_string(checkout.join("tests/generic/group.list")).context("read the groups")?;
    let lines = groups.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    let quick = lines.filter(|(_, groups)| groups.split(' ').any(|group| group == "quick"));
    Ok(quick.map(|(number, _)| format!("generic/{number}")).collect())
}

fn judge(expected: &TestList, test: &str, verdict: &Verdict) -> anyhow::Result<()> {
    match verdict {
        Verdict::Passed => expected.judge(test, None),
        Verdict::Failed(output) => {
            expected.judge(test, Some(output))?;
            println!("xfstests: {test} failed as expected: {}", expected.reason(test).unwrap_or_default());
            Ok(())
        }
        Verdict::NotRun(reason) => bail!("did not run: {reason}"),
        Verdict::Running => bail!("did not end in time; HOLDFAST_XFSTESTS_SECONDS sets the limit"),
    }
}

/// Where and how the tests run.
struct Sandbox {
    checkout: PathBuf,
    /// The only directory that the tests can change.
    work: PathBuf,
    is_shared: bool,
    /// The longest time for one test.
    limit: Duration,
}

impl Sandbox {
    /// Runs tests until all have ended or one exceeds its time. Reports each verdict with the time since the one before,
    /// and returns how many it reported.
    fn check(
        &self,
        tests: &[&str],
        mut report: impl FnMut(&str, &Verdict, Duration),
    ) -> anyhow::Result<usize> {
        let log = self.work.join(format!("check-{}.log", tests[0].replace('/', "-")));
        let mode = if self.is_shared { " --shared --consistency cached" } else { "" };
        let mut command = Command::new("bash");
        command.arg(tree::root().join("e2e/src/system/xfstests/sandbox.sh")).arg(&self.checkout);
        command.arg(fs::canonicalize(tree::holdfast())?).arg(&self.work).args(tests);
        let mut child =
            OwnedChild::spawn_logged(command.env("UP_FLAGS", format!("--capacity {CAPACITY}{mode}")), &log)?;
        let (mut reported, mut since) = (0, Instant::now());
        loop {
            std::thread::sleep(POLL_EVERY);
            let has_exited = child.try_wait()?.is_some();
            let printed = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
            let verdicts = report::read(&printed);
            for (test, verdict) in
                verdicts[reported..].iter().filter(|(_, verdict)| *verdict != Verdict::Running)
            {
                report(test, verdict, since.elapsed());
                (reported, since) = (reported + 1, Instant::now());
            }
            if has_exited {
                ensure!(reported == tests.len(), "xfstests stopped early; see {}", log.display());
                return Ok(reported);
            }
            if since.elapsed() > self.limit {
                let (test, verdict) = verdicts.get(reported).context("xfstests hangs outside of a test")?;
                report(test, verdict, since.elapsed());
                return Ok(reported + 1);
            }
        }
    }

    /// Checks that no engine was replaced, which no test would notice, and that the volumes are consistent.
    fn check_volumes(&self) -> anyhow::Result<()> {
        let log = self.work.join("up.log");
        for line in fs::read_to_string(&log).context("read up.log")?.lines() {
            let start = serde_json::from_str::<Value>(line).ok().and_then(|event| event["start"].as_u64());
            ensure!(start.is_none_or(|start| start == 1), "an engine died; see {}", log.display());
        }
        let dirs = ["test", "scratch"].map(|volume| self.work.join(volume));
        let mut used = dirs.into_iter().filter(|data| data.exists());
        used.try_for_each(|data| Up { data, ..Up::in_folder(&self.work, CAPACITY) }.fsck())
    }
}

#[cfg(test)]
mod tests {
    use super::{EXCLUDED, FAILURES, SHARED_FAILURES, TestList};

    #[test]
    fn each_listed_test_has_one_reason() -> anyhow::Result<()> {
        TestList::parse(&[FAILURES, SHARED_FAILURES, EXCLUDED].join("\n")).map(drop)
    }
}
