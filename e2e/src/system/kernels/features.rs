//! The calls that need a newer kernel than Holdfast itself. docs/install/kernels.md lists them.

use std::fs::{self, File};
use std::path::Path;

use anyhow::ensure;
use rustix::fs::{AtFlags, FallocateFlags, OFlags, StatxFlags};
use rustix::io::Errno;
use tooling::shell;

use super::STAGE;
use crate::system::tmpfile;

/// The major and minor version of a kernel.
pub type Version = (u32, u32);

/// The first kernel with `FALLOC_FL_ZERO_RANGE` on FUSE.
pub const ZERO_RANGE_SINCE: Version = (5, 14);

/// The first kernel with `O_TMPFILE` on FUSE.
pub const TMPFILE_SINCE: Version = (6, 1);

/// The first kernel with `MAP_SHARED` on a shared volume.
pub const SHARED_MAPS_SINCE: Version = (6, 6);

/// The version of the running kernel.
pub fn running() -> Version {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("the tests need /proc");
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).expect("a kernel release begins with two numbers")
}

/// Each call must work from its version on. Before, it fails with the documented error, or works through a backport.
pub fn check(dir: &Path, is_shared: bool) -> anyhow::Result<()> {
    let path = dir.join("features");
    fs::write(&path, [1; 4096])?;
    let file = File::options().write(true).open(&path)?;
    let zeroed = rustix::fs::fallocate(&file, FallocateFlags::ZERO_RANGE, 0, 4096);
    let found = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME)?;
    let birth_time = if found.stx_mask & StatxFlags::BTIME.bits() == 0 { Err(Errno::NODATA) } else { Ok(()) };
    let maps_since = if is_shared { SHARED_MAPS_SINCE } else { (0, 0) };

    let kernel = running();
    for (name, since, missing, result) in [
        ("FALLOC_FL_ZERO_RANGE", ZERO_RANGE_SINCE, Errno::OPNOTSUPP, zeroed),
        ("O_TMPFILE", TMPFILE_SINCE, Errno::OPNOTSUPP, tmpfile::create(dir, OFlags::empty()).map(drop)),
        ("birth time", (6, 6), Errno::NODATA, birth_time),
        ("MAP_SHARED", maps_since, Errno::NODEV, map(&path, "MAP_SHARED")?),
        ("MAP_PRIVATE", (0, 0), Errno::NODEV, map(&path, "MAP_PRIVATE")?),
    ] {
        println!("{STAGE}: {name}: {}", if result.is_ok() { "works" } else { "not available" });
        ensure!(result.is_ok() || kernel < since && result == Err(missing), "{name} returned {result:?}");
    }
    Ok(())
}

/// Maps a file for writing, with the flag of this name.
fn map(path: &Path, flag: &str) -> anyhow::Result<Result<(), Errno>> {
    let script = format!(
        "import mmap, os, sys
try: mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0, mmap.{flag})[0] = 2; print(0)
except OSError as error: print(error.errno)"
    );
    let errno: i32 =
        shell::read(shell::program("python3").args(["-c", &script]).arg(path))?.trim().parse()?;
    Ok(if errno == 0 { Ok(()) } else { Err(Errno::from_raw_os_error(errno)) })
}
