//! Linux's NFS client, in a guest that mounts a volume at `/mnt`.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use tooling::setup;

use super::kills;
use crate::harness::gateway::GatewaySite;
use crate::harness::guest::{Guest, HOST, Network, SUBNET};
use crate::system::{Run, Tally, pjdfstest};

const STAGE: &str = "nfs";

/// A version of the protocol.
pub struct Version {
    /// The mount options, as in the manual.
    options: &'static str,
    /// The tests of pjdfstest that fail on any server of this version.
    inherent_failures: &'static [&'static str],
    /// Whether a call that is resent after a kill gets its first outcome. A 4.1 client sends it as a new call.
    exactly_once: bool,
}

/// It expects a link count of 0, but the client renames an open file to `.nfsXXXX` instead of removing it.
const SILLY_RENAME: &str = "unlink::open_file_not_freed";

/// It sets a time after 2106, which does not fit into the 32 bits of version 3.
const LATE_TIME: &str = "utimensat::y2038";

pub const V3: Version = Version {
    options: "vers=3,proto=tcp,port=2049,mountport=2049,nolock",
    inherent_failures: &[SILLY_RENAME, LATE_TIME],
    exactly_once: true,
};
pub const V4_1: Version =
    Version { options: "vers=4.1", inherent_failures: &[SILLY_RENAME], exactly_once: false };

/// The features of pjdfstest that both versions have.
const FEATURES: [&str; 3] = ["utime_now", "utimensat", "rename_ctime"];

/// Fewer tests than this would mean that pjdfstest skipped whole groups.
const PASSED_MIN: u64 = 377;

pub fn run(run: &Run, tally: &mut Tally, version: &Version) -> anyhow::Result<()> {
    let network = Network::enter()?;
    let guest = Guest::boot(&network, &run.scratch("guest")?)?;
    let site = GatewaySite::start(&run.scratch("site")?, &["data"])?;
    let flags =
        ["--volume=data", "--squash=none", &format!("--allow={SUBNET}"), &format!("--listen={HOST}:2049")];
    let (mut gateway, mount) = (site.gateway("nfs", "nfs", &flags)?, site.mount("data"));
    guest.run(&format!("mount -t nfs -o {} {HOST}:/data /mnt", version.options))?;

    tally.test(STAGE, "close to open", || close_to_open(&guest, &mount));
    tally.test(STAGE, "large directory", || large_directory(&guest, &mount));
    tally.test(STAGE, "pjdfstest", || posix(&guest, version));
    tally.test(STAGE, "fsx under kills", || {
        kills::run(run, &guest, &mut gateway, &mount, version.exactly_once)
    });
    guest.run("umount /mnt")?;
    gateway.stop()
}

/// Each side overwrites a file in place, with the same size, and the other side must see that at its next open.
fn close_to_open(guest: &Guest, mount: &Path) -> anyhow::Result<()> {
    let file = mount.join("turns");
    guest.run("touch /mnt/turns")?;
    let mut job = guest.spawn(
        "while read -r; do read -r seen < /mnt/turns; echo \"${seen/pod/nfs}\" 1<> /mnt/turns; echo; done",
    )?;
    for turn in 100..150 {
        fs::write(&file, format!("pod {turn}\n"))?;
        job.send("")?;
        let (printed, seen) = (job.line()?, fs::read_to_string(&file)?);
        ensure!(seen == format!("nfs {turn}\n"), "turn {turn} ended with {seen:?} {printed}");
    }
    job.finish().map(drop)
}

/// `rm -r` removes names between the pages of a listing, which needs stable cookies.
fn large_directory(guest: &Guest, mount: &Path) -> anyhow::Result<()> {
    const FILES: usize = 500;
    fs::create_dir(mount.join("large"))?;
    (0..FILES).try_for_each(|number| fs::write(mount.join(format!("large/{number:0250}")), "x"))?;
    let count =
        guest.run("find /mnt/large -size 1c | wc -l; busybox rm -r /mnt/large; df /mnt > /dev/null")?;
    ensure!(count.trim() == FILES.to_string(), "the guest found {count} files");
    ensure!(!mount.join("large").exists(), "the directory still exists");
    Ok(())
}

fn posix(guest: &Guest, version: &Version) -> anyhow::Result<()> {
    let (config, program) = (pjdfstest::config(&FEATURES), setup::program("pjdfstest"));
    let report = pjdfstest::read(&guest.run(&format!(
        "echo '{config}' > /run/config.toml; mkdir /mnt/posix; '{}' -c /run/config.toml -p /mnt/posix -s /dev/shm || true",
        program.display()
    ))?)?;
    let (inherent, failed): (Vec<_>, Vec<_>) =
        report.failed.iter().partition(|(test, _)| version.inherent_failures.contains(&test.as_str()));
    println!(
        "{STAGE}: pjdfstest: {} passed, {} skipped, {} failed as they must",
        report.passed,
        report.skipped,
        inherent.len()
    );
    ensure!(failed.is_empty(), "these tests failed: {failed:#?}");
    ensure!(report.passed >= PASSED_MIN, "too few tests ran");
    Ok(())
}
