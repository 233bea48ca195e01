//! Content in which each sector names its offset and its version, so that a stale, misplaced or torn sector is noticed.
//!
//! Version 0 is all zeros. All buffers are aligned for `O_DIRECT`.

use std::fs::File;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};

/// Every written sector contains this text.
pub const MARK: &str = "sector of a test";

const SECTOR: usize = types::block::SECTOR as usize;
const ALIGNMENT: usize = 4096;

/// The most bytes in one call.
const CALL_MAX: usize = 1 << 20;

fn sector(offset: u64, version: u64) -> Vec<u8> {
    if version == 0 {
        return vec![0; SECTOR];
    }
    let stamp = [MARK.as_bytes(), &offset.to_le_bytes(), &version.to_le_bytes()].concat();
    stamp.repeat(SECTOR / stamp.len())
}

/// Calls `visit` with the offset of each part of a range, and with an aligned buffer of that part's size.
fn in_parts<E>(range: Range<u64>, mut visit: impl FnMut(u64, &mut [u8]) -> Result<(), E>) -> Result<(), E> {
    let len_at = |at: u64| CALL_MAX.min((range.end - at) as usize);
    let mut memory = vec![0; len_at(range.start) + ALIGNMENT];
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    range.clone().step_by(CALL_MAX).try_for_each(|at| visit(at, &mut memory[start..][..len_at(at)]))
}

/// Writes one version to all sectors of a range.
pub fn write(file: &File, range: Range<u64>, version: u64) -> io::Result<()> {
    in_parts(range, |at, buffer| {
        for (offset, bytes) in (at..).step_by(SECTOR).zip(buffer.chunks_mut(SECTOR)) {
            bytes.copy_from_slice(&sector(offset, version));
        }
        file.write_all_at(buffer, at)
    })
}

/// Reads a range, and calls `visit` with the offset and the bytes of each part.
pub fn read(
    file: &File,
    range: Range<u64>,
    visit: impl Fn(u64, &[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    in_parts(range, |at, buffer| {
        file.read_exact_at(buffer, at).with_context(|| format!("read at {at}"))?;
        visit(at, buffer)
    })
}

/// Requires that all sectors of a range have this version.
pub fn expect(file: &File, range: Range<u64>, version: u64) -> anyhow::Result<()> {
    expect_within(file, range, |_| version..=version)
}

/// Requires that each sector of a range is intact, and has one of the versions that are allowed at its offset.
pub fn expect_within(
    file: &File,
    range: Range<u64>,
    allowed: impl Fn(u64) -> RangeInclusive<u64>,
) -> anyhow::Result<()> {
    read(file, range, |at, buffer| {
        for (offset, bytes) in (at..).step_by(SECTOR).zip(buffer.chunks(SECTOR)) {
            let (version, allowed) = (u64::from_le_bytes(bytes[SECTOR - 8..].try_into()?), allowed(offset));
            ensure!(bytes == sector(offset, version), "the sector at {offset} is torn or belongs elsewhere");
            ensure!(
                allowed.contains(&version),
                "the sector at {offset} has version {version}, not {allowed:?}"
            );
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::{expect, expect_within, sector, write};

    #[test]
    fn stale_missing_misplaced_and_torn_sectors_are_noticed() -> anyhow::Result<()> {
        let file = tempfile::tempfile()?;
        write(&file, 512..4096, 2)?;
        expect(&file, 512..4096, 2)?;
        expect_within(&file, 0..4096, |_| 0..=2)?;
        for wrong in [sector(1024, 1), sector(1024, 0), sector(512, 2), vec![0; 100]] {
            write(&file, 1024..1536, 2)?;
            file.write_all_at(&wrong, 1024)?;
            assert!(expect(&file, 512..4096, 2).is_err());
        }
        Ok(())
    }
}
