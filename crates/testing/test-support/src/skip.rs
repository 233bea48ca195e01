//! Tests that cannot run on this machine.
//!
//! Rust's test harness cannot skip a test at run time. Such a test therefore prints one line and returns, and
//! `cargo xtask` counts it as skipped instead of passed.

use std::path::Path;

/// The start of the line that marks a test as skipped. The reason follows.
pub const PREFIX: &str = "skipped: ";

/// The reason that [`unless_root`] reports.
pub const NEEDS_ROOT: &str = "needs root";

/// Marks the current test as skipped. The test must then return.
pub fn because(reason: &str) {
    eprintln!("{PREFIX}{reason}");
}

/// Marks the current test as skipped and returns true, unless this process is root.
#[must_use]
pub fn unless_root() -> bool {
    unless(rustix::process::geteuid().is_root(), NEEDS_ROOT)
}

/// Like [`unless_root`], for a test that needs `/dev/fuse`.
#[must_use]
pub fn unless_fuse() -> bool {
    unless(Path::new("/dev/fuse").exists(), "needs /dev/fuse")
}

/// Like [`unless_root`], for a test that mounts FUSE filesystems as root.
#[must_use]
pub fn unless_able_to_mount() -> bool {
    unless_root() || unless_fuse()
}

fn unless(is_met: bool, reason: &str) -> bool {
    if !is_met {
        because(reason);
    }
    !is_met
}
