//! Two threads write the same ranges of one file, one through a descriptor with `O_DSYNC` and one through the page
//! cache: what is acknowledged last is there, and whole.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use random::Random;
use rustix::fs::{Advice, OFlags, fadvise};

use super::{Application, End, Made, World, same_file};

/// Bytes of the file.
const LEN: usize = 1 << 20;

/// Bytes of the largest range.
const RANGE_MAX: usize = 64 << 10;

struct Overlaps {
    path: PathBuf,
    synced: File,
    cached: File,
    random: Random,
    right: Vec<u8>,
    /// Rounds in which one write began after the other had returned.
    ordered: u64,
}

/// Makes the file and opens it twice.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let path = world.mount.join("overlaps");
    std::fs::write(&path, vec![0; LEN]).context("make the file of overlaps")?;
    let open = |flags: OFlags| {
        let mut options = File::options();
        options.read(true).write(true).custom_flags(flags.bits().cast_signed());
        options.open(&path).context("open the file of overlaps")
    };
    Ok(vec![(
        "overlaps",
        Box::new(Overlaps {
            synced: open(OFlags::DSYNC)?,
            cached: open(OFlags::empty())?,
            path,
            random: Random::new(world.seed),
            right: vec![0; LEN],
            ordered: 0,
        }),
    )])
}

impl Application for Overlaps {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let len = 1 + self.random.below(RANGE_MAX as u64) as usize;
        let at = self.random.below((LEN - len) as u64 + 1) as usize;
        let ordered = self.random.percent(50);
        // Two different bytes, of which neither is 0.
        let first_byte = 1 + self.random.below(127) as u8;
        let second_byte = first_byte + 128;
        let (first, second) =
            if self.random.percent(50) { (&self.synced, &self.cached) } else { (&self.cached, &self.synced) };
        let write = |file: &File, byte: u8| {
            let bytes = vec![byte; len];
            world.timed(|| file.write_all_at(&bytes, at as u64)).context("write a range")
        };
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| write(first, first_byte));
            if ordered {
                writing.join().expect("it only writes")?;
                return write(second, second_byte);
            }
            let written = write(second, second_byte);
            writing.join().expect("it only writes").and(written)
        })?;
        self.ordered += u64::from(ordered);
        if self.random.percent(25) {
            fadvise(&self.cached, 0, None, Advice::DontNeed).context("drop the page cache")?;
        }
        let mut found = vec![0; len];
        world.timed(|| self.cached.read_exact_at(&mut found, at as u64)).context("read the range")?;
        let whole = found.iter().all(|byte| *byte == found[0]);
        ensure!(whole, "{len} bytes at {at} are parts of several writes (in order: {ordered})");
        ensure!(
            found[0] == second_byte || (!ordered && found[0] == first_byte),
            "{len} bytes at {at} are {:#04x}, written were {first_byte:#04x} and {second_byte:#04x} (in order: \
             {ordered})",
            found[0]
        );
        self.right[at..at + len].copy_from_slice(&found);
        world.rest();
        Ok(())
    }

    fn end(self: Box<Self>, _: &World) -> anyhow::Result<End> {
        let (path, right) = (self.path, self.right);
        let again = move || same_file(&path, &right);
        again()?;
        Ok(End { did: format!("{} of them in order", self.ordered), again: Box::new(again) })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::passes;

    #[test]
    fn the_last_write_is_there() {
        passes("overlaps", 20);
    }
}
