//! Reads that no cache serves.
//!
//! Each round writes a new file, so the engine's cache, which only reads fill, cannot contain it. The kernel's pages of the
//! file are dropped, and so are the pages of the file behind the pass-to-file floor.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::pattern::{CHUNK, Pattern};
use super::{BLOCK, Numbers, drop_pages, rate, timed};
use crate::row::{At, Done, Halt};

const NAME: &str = "file";

/// Megabytes per second of one pass over the file.
pub(crate) fn sequential(at: &At<'_>) -> Done<f64> {
    let len = at.scale.cold_bytes;
    let (file, mut pattern) = uncached(at)?;
    let mut buffer = vec![0; CHUNK];
    let took = timed_from_disk(at, len, || {
        for offset in (0..len).step_by(CHUNK) {
            at.go_on()?;
            file.read_exact_at(&mut buffer, offset)?;
        }
        Ok(())
    })?;
    // The page cache now holds what the timed pass received, so the comparison does not have to be timed.
    for offset in (0..len).step_by(CHUNK) {
        pattern.verify(&file, offset, &mut buffer)?;
    }
    drop(file);
    fs::remove_file(at.dir.join(NAME))?;
    Ok(rate(len, took) / 1e6)
}

/// Reads per second, one block at a time.
pub(crate) fn random(at: &At<'_>) -> Done<f64> {
    let count = at.scale.cold_reads;
    let blocks = scattered(at.scale.cold_bytes / BLOCK as u64, count, at.round);
    let (file, mut pattern) = uncached(at)?;
    fadvise(&file, 0, None, Advice::Random)?;
    let mut buffer = [0; BLOCK];
    let took = timed_from_disk(at, count * BLOCK as u64, || {
        for block in &blocks {
            at.go_on()?;
            pattern.verify(&file, block * BLOCK as u64, &mut buffer)?;
        }
        Ok(())
    })?;
    drop(file);
    fs::remove_file(at.dir.join(NAME))?;
    Ok(rate(count, took))
}

/// Writes the file of a round, drops its cached pages, and opens it for reading.
fn uncached(at: &At<'_>) -> Done<(File, Pattern)> {
    let path = at.dir.join(NAME);
    let mut pattern = Pattern::new(at.round);
    pattern.write(at, &File::create_new(&path)?, at.scale.cold_bytes)?;
    let file = File::open(path)?;
    drop_pages(&file)?;
    if let Some(backing) = at.backing {
        drop_pages(&File::open(backing.join(NAME))?)?;
    }
    Ok((file, pattern))
}

/// `count` of the file's `blocks`, in random order. No two are adjacent, which would start the kernel's read-ahead.
/// `count` is at most a quarter of `blocks`.
fn scattered(blocks: u64, count: u64, seed: u64) -> Vec<u64> {
    let (stride, mut numbers) = (blocks / count, Numbers::new(seed));
    let mut chosen: Vec<u64> = (0..count).map(|part| part * stride + 1 + numbers.below(stride - 1)).collect();
    for last in (1..chosen.len()).rev() {
        chosen.swap(last, numbers.below(last as u64 + 1) as usize);
    }
    chosen
}

/// Times reads of `len` bytes, and skips the row if the machine's disks read clearly less. A mount that the user named may
/// keep its data on other machines, so it is not checked.
fn timed_from_disk(at: &At<'_>, len: u64, reads: impl FnOnce() -> Done<()>) -> Done<Duration> {
    if !at.is_own {
        return timed(reads);
    }
    let before = disk_bytes_read()?;
    let took = timed(reads)?;
    let from_disk = disk_bytes_read()?.zip(before).map(|(after, before)| after.saturating_sub(before));
    match from_disk {
        Some(from_disk) if from_disk < len / 10 * 9 => Err(Halt::Skipped(format!(
            "a cache served {}: only {from_disk} of {len} bytes came from a disk; choose a --dir on a local disk",
            at.subject.phrase()
        ))),
        _ => Ok(took),
    }
}

/// Bytes read from all block devices since boot, if the kernel counts them.
fn disk_bytes_read() -> io::Result<Option<u64>> {
    fs::read_to_string("/proc/vmstat").map(|text| paged_in(&text))
}

fn paged_in(vmstat: &str) -> Option<u64> {
    let kib = vmstat.lines().find_map(|line| line.strip_prefix("pgpgin "))?;
    kib.parse::<u64>().ok().map(|kib| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, paged_in, scattered};
    use crate::scale::Scale;

    #[test]
    fn random_reads_neither_repeat_nor_touch_each_other() {
        for scale in [Scale::FULL, Scale::QUICK] {
            let blocks = scale.cold_bytes / BLOCK as u64;
            let mut chosen = scattered(blocks, scale.cold_reads, 1);
            assert_eq!(chosen.len() as u64, scale.cold_reads);
            assert!(!chosen.is_sorted());
            chosen.sort_unstable();
            assert!(chosen.windows(2).all(|pair| pair[1] - pair[0] > 1));
            assert!(chosen.iter().all(|block| (1..blocks).contains(block)));
        }
    }

    #[test]
    fn the_kernel_counts_disk_reads_in_kib() {
        assert_eq!(paged_in("nr_dirty 7\npgpgin 3\npgpgout 9\n"), Some(3072));
        assert_eq!(paged_in("pgpgout 9\n"), None);
    }
}
