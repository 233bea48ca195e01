//! The content of a simulated disk: durable blocks, and newer cached versions that a power cut may lose.

use super::pages::{Page, Pages};
use random::Random;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use types::BLOCK;

const SECTOR: usize = 512;

/// Which unflushed writes survive a simulated power cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// No unflushed write survives: every block reverts to its last durable version.
    Nothing,
    /// All writes survive, including those in flight.
    Everything,
    /// Each block keeps a version chosen by the seed. Some blocks are torn at 512-byte sector boundaries.
    Any,
}

/// A version of a block that is not durable.
#[derive(Clone)]
struct Version {
    op: u64,
    page: Page,
    /// Whether the write has completed, so that the next flush covers this version.
    complete: bool,
}

#[derive(Clone)]
pub(super) struct Cache {
    durable: Pages,
    blocks: u64,
    /// The unflushed versions of each block, oldest first. No list is empty.
    dirty: BTreeMap<u64, Vec<Version>>,
    /// The flushes in progress, each with the `(block, op)` versions that it will make durable.
    flushes: HashMap<u64, Vec<(u64, u64)>>,
    unreadable: BTreeSet<u64>,
}

impl Cache {
    pub(super) fn new(blocks: u64) -> Cache {
        Cache {
            durable: Pages::new(blocks),
            blocks,
            dirty: BTreeMap::new(),
            flushes: HashMap::new(),
            unreadable: BTreeSet::new(),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blocks * BLOCK
    }

    pub(super) fn at_risk(&self) -> usize {
        self.dirty.len()
    }

    /// Returns the newest content of a block. `None` means all zeros.
    pub(super) fn latest(&self, block: u64) -> Option<&Page> {
        match self.dirty.get(&block).and_then(|versions| versions.last()) {
            Some(version) => Some(&version.page),
            None => self.durable.get(block),
        }
    }

    pub(super) fn write(&mut self, op: u64, block: u64, page: Page) {
        self.unreadable.remove(&block);
        self.dirty.entry(block).or_default().push(Version { op, page, complete: false });
    }

    /// Marks the write `op` as completed. This scans all dirty blocks, of which there are few.
    pub(super) fn complete(&mut self, op: u64) {
        for version in self.dirty.values_mut().flatten().filter(|version| version.op == op) {
            version.complete = true;
        }
    }

    /// Everything that the write `op` wrote becomes durable.
    pub(super) fn persist_write(&mut self, op: u64) {
        let blocks =
            self.versions().filter(|(_, version)| version.op == op).map(|(block, _)| block).collect();
        self.persist(blocks, |_| op);
    }

    /// Records the start of a flush, which covers the writes that have completed so far.
    pub(super) fn note_flush(&mut self, flush: u64) {
        let covered = self.versions().filter(|(_, version)| version.complete);
        let covered = covered.map(|(block, version)| (block, version.op)).collect();
        self.flushes.insert(flush, covered);
    }

    /// Completes a flush, making the versions that it covers durable.
    pub(super) fn persist_flushed(&mut self, flush: u64) {
        // The versions are listed oldest first, so the map keeps the newest one of each block.
        let covered: BTreeMap<u64, u64> =
            self.flushes.remove(&flush).unwrap_or_default().into_iter().collect();
        self.persist(covered.keys().copied().collect(), |block| covered[&block]);
    }

    fn versions(&self) -> impl Iterator<Item = (u64, &Version)> {
        self.dirty.iter().flat_map(|(block, versions)| versions.iter().map(|version| (*block, version)))
    }

    /// Makes each block durable up to the operation that `upto` returns for it. Older versions are discarded,
    /// and newer ones stay in the cache.
    fn persist(&mut self, blocks: Vec<u64>, upto: impl Fn(u64) -> u64) {
        for block in blocks {
            let Some(versions) = self.dirty.get_mut(&block) else { continue };
            let covered = versions.iter().take_while(|version| version.op <= upto(block)).count();
            if let Some(last) = versions.drain(..covered).next_back() {
                self.durable.set(block, last.page);
            }
            if versions.is_empty() {
                self.dirty.remove(&block);
            }
        }
    }

    /// Applies `change` to the durable version and all cached versions of a block.
    pub(super) fn overwrite(&mut self, block: u64, mut change: impl FnMut(&mut [u8; 4096])) {
        let mut page = self.durable.get(block).cloned().unwrap_or_else(|| Arc::new([0; 4096]));
        change(Arc::make_mut(&mut page));
        self.durable.set(block, page);
        for version in self.dirty.get_mut(&block).into_iter().flatten() {
            change(Arc::make_mut(&mut version.page));
        }
    }

    pub(super) fn spoil(&mut self, block: u64) {
        self.unreadable.insert(block);
    }

    pub(super) fn is_unreadable(&self, block: u64) -> bool {
        self.unreadable.contains(&block)
    }

    /// Clones the content for a disk whose operation counter restarts. All cached versions count as completed
    /// before its first operation.
    pub(super) fn rebased(&self) -> Cache {
        let mut cache = self.clone();
        cache.flushes.clear();
        for version in cache.dirty.values_mut().flatten() {
            version.op = 0;
            version.complete = true;
        }
        cache
    }

    /// Returns the content that survives a power cut, with nothing left in the cache.
    pub(super) fn cut(&self, seed: u64, keep: Keep) -> Cache {
        let mut random = Random::new(seed);
        // Vary the survival rate between cuts. With a fixed rate, a long write would almost never survive
        // intact.
        let newest_of_8 = [0, 1, 4, 7][random.below(4) as usize];
        let mut durable = self.durable.clone();
        for (block, versions) in &self.dirty {
            let page = match keep {
                Keep::Nothing => None,
                Keep::Everything => versions.last().map(|version| Arc::clone(&version.page)),
                Keep::Any => survivor(&mut random, newest_of_8, self.durable.get(*block), versions),
            };
            if let Some(page) = page {
                durable.set(*block, page);
            }
        }
        let unreadable = self.unreadable.clone();
        Cache { durable, blocks: self.blocks, dirty: BTreeMap::new(), flushes: HashMap::new(), unreadable }
    }
}

/// Randomly picks a block's content after a power cut. `None` means that it keeps its durable version.
fn survivor(
    random: &mut Random,
    newest_of_8: u64,
    durable: Option<&Page>,
    versions: &[Version],
) -> Option<Page> {
    if random.below(8) < newest_of_8 {
        return versions.last().map(|version| Arc::clone(&version.page));
    }
    let choices = versions.len() as u64 + 1;
    let pick = |n: u64| n.checked_sub(1).map(|n| &versions[n as usize].page);
    let first = pick(random.below(choices));
    if random.below(4) != 0 {
        return first.cloned();
    }
    // Tear the block: take each sector from one of two versions.
    let second = pick(random.below(choices));
    let zeros = Arc::new([0; 4096]);
    let (one, other) = (first.or(durable).unwrap_or(&zeros), second.or(durable).unwrap_or(&zeros));
    let mut torn = **one;
    let sectors = random.draw();
    for (n, sector) in torn.chunks_mut(SECTOR).enumerate() {
        if sectors >> n & 1 == 1 {
            sector.copy_from_slice(&other[n * SECTOR..(n + 1) * SECTOR]);
        }
    }
    Some(Arc::new(torn))
}
