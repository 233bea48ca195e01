//! Holdfast on older kernels. This program runs its own suites in a guest, on a disk with ext4.
//!
//! | module | has |
//! |---|---|
//! | `running` | a short suite for whichever kernel is running, with counts that suit an emulated processor |
//! | `features` | the calls that need a newer kernel, and their errors on an older one |
//! | `kills` | applications that work while the engine is killed |

pub mod features;
mod kills;
pub mod running;

use std::fs::File;

use anyhow::{Context, ensure};
use tooling::tree;

use super::{Run, Tally, semantics};
use crate::harness::guest::{Guest, Kernel, Network};

const STAGE: &str = "kernels";

/// The size of the guest's disk, which is sparse.
const DISK_BYTES: u64 = 16 << 30;

/// A kernel to test on.
pub struct OldKernel {
    /// The code name of the Debian release that has it.
    debian: &'static str,
    /// How `uname -r` begins.
    series: &'static str,
    /// The tests of `semantics` that need a newer kernel. docs/install/kernels.md names each difference.
    unsupported: &'static [&'static str],
}

pub const LINUX_6_1: OldKernel = OldKernel { debian: "bookworm", series: "6.1.", unsupported: &[] };

pub const LINUX_5_10: OldKernel = OldKernel {
    debian: "bullseye",
    series: "5.10.",
    unsupported: &["a_file_without_a_name_gets_one_or_goes", "a_list_keeps_the_group_of_a_shared_directory"],
};

/// This test of `semantics` takes over six minutes on an emulated processor. Three smaller ones also cover the kernel's cache of listings.
const TOO_SLOW: &str = "a_half_read_listing_misses_nothing_and_repeats_nothing";

/// The title of each test, and the suite and the tests that it runs in the guest.
const PARTS: &[(&str, &str)] = &[
    ("pjdfstest", "pjdfstest::plain"),
    ("exclusive", "kernels::running exclusive-features exclusive-kills"),
    ("shared", "kernels::running shared-features shared-coherence shared-kills"),
    ("syncfs", "syncfs"),
    ("block", "block::one-machine ext4-survives-an-engine-kill-and-its-discards-free-space"),
];

/// Boots the kernel, and runs the suites on it.
pub fn run(run: &Run, tally: &mut Tally, kernel: &OldKernel) -> anyhow::Result<()> {
    let scratch = run.scratch("guest")?;
    let disk = scratch.join("disk.img");
    File::create(&disk).and_then(|file| file.set_len(DISK_BYTES)).context("create the guest's disk")?;
    let network = Network::enter()?;
    let guest = Guest::boot_with(&network, &scratch, Kernel::OfDebian(kernel.debian), Some(&disk))?;
    guest.run("modprobe -a fuse loop ext4; mkfs.ext4 -q /dev/vda; mount -o noinit_itable /dev/vda /mnt")?;
    let release = guest.run("uname -r")?;
    ensure!(release.starts_with(kernel.series), "the guest runs Linux {release}");
    println!("{STAGE}: Linux {}", release.trim());

    for (title, suite) in PARTS {
        tally.test(STAGE, title, || run_suite(run, &guest, suite));
    }
    tally.test(STAGE, "semantics", || {
        let supported = semantics::names()
            .filter(|name| name != TOO_SLOW && !kernel.unsupported.contains(&name.as_str()));
        run_suite(run, &guest, &format!("semantics {}", supported.collect::<Vec<_>>().join(" ")))
    });
    if run.long {
        tally.test(STAGE, "shared pjdfstest", || run_suite(run, &guest, "strict::pjdfstest"));
    }
    tally.prerequisite(STAGE, "the kernel has logged no bug", || {
        let log = guest.run("dmesg")?;
        ensure!(!log.contains("Call Trace:"), "{log}");
        Ok(())
    });
    Ok(())
}

/// Runs a suite in the guest with the gate's counts, and prints its output.
fn run_suite(run: &Run, guest: &Guest, suite_and_tests: &str) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("locate this program")?;
    let output = guest.run(&format!(
        "export {}='{}' {}=/mnt/tests CARGO_TARGET_DIR='{}'
         '{}' suite {suite_and_tests} --seed {} || {{ tail -n 30 /mnt/tests/*/up.log; exit 1; }}",
        tree::BINARY_VARIABLE,
        std::path::absolute(tree::holdfast())?.display(),
        tree::SCRATCH_VARIABLE,
        std::path::absolute(tree::target())?.display(),
        program.display(),
        run.seed
    ))?;
    output.lines().for_each(|line| println!("  {line}"));
    Ok(())
}
