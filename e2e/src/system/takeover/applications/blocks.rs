//! Random block I/O on a large file, each page of which says where it belongs and how often it was written: through the
//! page cache, and past it with `O_DIRECT`.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use anyhow::{Context, bail};
use random::{Random, content};
use rustix::fs::{Advice, OFlags, fadvise};

use super::{Application, End, Made, World};

/// What `O_DIRECT` can write on every disk.
const PAGE: usize = 4096;

/// Pages of the file: 64 MiB.
const PAGES: usize = (64 << 20) / PAGE;

/// Pages of the largest block: 256 KiB.
const BLOCK_MAX: usize = (256 << 10) / PAGE;

/// A file of pages, and how often each was written.
pub struct Blocks {
    file: File,
    seed: u64,
    random: Random,
    written: Vec<u64>,
    buffer: Aligned,
}

impl Blocks {
    /// Makes `file`, which is empty, `pages` long.
    pub fn new(file: File, seed: u64, pages: usize) -> anyhow::Result<Blocks> {
        file.set_len((pages * PAGE) as u64).context("make room for blocks")?;
        Ok(Blocks { file, seed, random: Random::new(seed), written: vec![0; pages], buffer: Aligned::new() })
    }

    /// The file itself.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Writes a block, and reads and compares another.
    pub fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let (first, count) = self.choose();
        for at in first..first + count {
            self.written[at] += 1;
            let page = page(self.seed, at, self.written[at]);
            self.buffer.pages(count)[(at - first) * PAGE..][..PAGE].copy_from_slice(&page);
        }
        let bytes = self.buffer.pages(count);
        world
            .timed(|| self.file.write_all_at(bytes, (first * PAGE) as u64))
            .with_context(|| format!("write {count} pages from page {first}"))?;
        let (first, count) = self.choose();
        if self.random.percent(25) {
            // What is clean goes out of the page cache, and has to come from the server again.
            fadvise(&self.file, 0, None, Advice::DontNeed).context("drop the page cache")?;
        }
        self.compare(world, first, count)
    }

    /// Compares all pages, which come from the server as far as they can.
    pub fn check(&mut self, world: &World) -> anyhow::Result<()> {
        fadvise(&self.file, 0, None, Advice::DontNeed).context("drop the page cache")?;
        let pages = self.written.len();
        (0..pages)
            .step_by(BLOCK_MAX)
            .try_for_each(|first| self.compare(world, first, BLOCK_MAX.min(pages - first)))
    }

    /// So many blocks were written.
    pub fn did(&self) -> String {
        format!("{} pages written, all right", self.written.iter().sum::<u64>())
    }

    fn choose(&mut self) -> (usize, usize) {
        let count = 1 + self.random.below(BLOCK_MAX as u64) as usize;
        (self.random.below((self.written.len() - count) as u64 + 1) as usize, count)
    }

    fn compare(&mut self, world: &World, first: usize, count: usize) -> anyhow::Result<()> {
        let bytes = self.buffer.pages(count);
        world
            .timed(|| self.file.read_exact_at(bytes, (first * PAGE) as u64))
            .with_context(|| format!("read {count} pages from page {first}"))?;
        for (at, found) in (first..).zip(bytes.chunks(PAGE)) {
            let right = page(self.seed, at, self.written[at]);
            if let Some(byte) = right.iter().zip(found).position(|(right, found)| right != found) {
                let number = |at: usize| {
                    found[at..at + 8].iter().rev().fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
                };
                bail!(
                    "page {at} was written {} times, and byte {byte} of it is wrong; it says that it is page {} of \
                     seed {}, written {} times",
                    self.written[at],
                    number(0),
                    number(16),
                    number(8)
                );
            }
        }
        Ok(())
    }
}

/// Page `at` after it was written so many times; at first it is a hole.
fn page(seed: u64, at: usize, written: u64) -> Vec<u8> {
    if written == 0 {
        return vec![0; PAGE];
    }
    let mut page: Vec<u8> = [at as u64, written, seed].into_iter().flat_map(u64::to_le_bytes).collect();
    page.extend(content(seed ^ ((at as u64) << 40) ^ written, PAGE - page.len()));
    page
}

/// Memory that `O_DIRECT` can use: a part of a larger piece that begins at a multiple of a page.
struct Aligned {
    bytes: Vec<u8>,
    from: usize,
}

impl Aligned {
    fn new() -> Aligned {
        let bytes = vec![0; (BLOCK_MAX + 1) * PAGE];
        let from = bytes.as_ptr().align_offset(PAGE);
        Aligned { bytes, from }
    }

    fn pages(&mut self, count: usize) -> &mut [u8] {
        &mut self.bytes[self.from..][..count * PAGE]
    }
}

/// Makes a file for each way.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let open = |name: &'static str, flags: OFlags, seed: u64| {
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .custom_flags(flags.bits().cast_signed())
            .open(world.mount.join(name))
            .with_context(|| format!("make the file {name}"))?;
        let blocks = Blocks::new(file, seed, PAGES)?;
        anyhow::Ok((name, Box::new(Named { name, blocks }) as Box<dyn Application>))
    };
    Ok(vec![open("blocks", OFlags::empty(), world.seed)?, open("direct", OFlags::DIRECT, !world.seed)?])
}

/// Blocks in a file that stays.
struct Named {
    name: &'static str,
    blocks: Blocks,
}

impl Application for Named {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        self.blocks.round(world)?;
        world.rest();
        Ok(())
    }

    fn end(mut self: Box<Self>, world: &World) -> anyhow::Result<End> {
        self.blocks.check(world)?;
        let path = world.mount.join(self.name);
        let did = self.blocks.did();
        let (seed, written) = (self.blocks.seed, self.blocks.written);
        let again = move || {
            let file = File::open(&path).context("open it")?;
            let mut found = vec![0; PAGE];
            for (at, written) in written.iter().enumerate() {
                file.read_exact_at(&mut found, (at * PAGE) as u64)
                    .with_context(|| format!("read page {at}"))?;
                if found != page(seed, at, *written) {
                    bail!("page {at}, written {written} times, is wrong");
                }
            }
            Ok(())
        };
        Ok(End { did, again: Box::new(again) })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use crate::system::takeover::applications::tests::{Trial, passes};

    #[test]
    fn blocks_are_read_as_written() {
        passes("blocks", 10);
    }

    #[test]
    fn a_changed_byte_is_found() {
        let trial = Trial::start("blocks", 3);
        let file = File::options().write(true).open(trial.mount().join("blocks")).expect("open");
        // One of them may be written over before it is read.
        for page in 0..1000 {
            file.write_all_at(b"!", page * 65_536 + 77).expect("write");
        }
        let error = trial.finish().expect_err("bytes are wrong");
        assert!(format!("{error:#}").contains("blocks with seed"), "{error:#}");
    }
}
