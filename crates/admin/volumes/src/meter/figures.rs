//! Divides the disk space of one volume into its parts. It does no I/O.

use namespace::ExtentSpace;
use status::space::SpaceParts;
use status::volume::DataSize;
use types::{BLOCK, Redundancy};

/// The sums over a volume's extents on the disks.
#[derive(Clone, Copy, Default)]
pub(super) struct Scanned {
    /// Their stored bytes, before redundancy and after it.
    once: u64,
    redundant: u64,
    /// The data blocks and the header blocks of their fragments.
    pub(super) blocks: u64,
    headers: u64,
}

impl Scanned {
    pub(super) fn add(&mut self, stored_len: u32, scheme: Redundancy) {
        let (len, width) = (u64::from(stored_len), scheme.width() as u64);
        self.once += len;
        self.redundant += len * width / scheme.needed() as u64;
        self.blocks += u64::from(scheme.fragment_len(stored_len)).next_multiple_of(BLOCK) * width;
        self.headers += BLOCK * width;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    InUse,
    Trashed,
    /// It is deleted, but snapshots or clones keep all its data.
    Kept,
}

/// What the meter knows of a volume.
#[derive(Clone, Copy)]
pub(super) struct Figures {
    /// Its file data at the time of the scan.
    pub(super) logical: u64,
    pub(super) scanned: Scanned,
    pub(super) state: State,
    /// The service's latest counts, from feature level 3 on.
    pub(super) counts: Option<ExtentSpace>,
}

impl Figures {
    /// `in_snapshots` is the bytes that only snapshots have, before redundancy.
    pub(super) fn size(&self, in_snapshots: u64) -> DataSize {
        let Scanned { once, redundant, blocks, headers } = self.scanned;
        let ExtentSpace { stored, dead, held, .. } =
            self.counts.unwrap_or(ExtentSpace { stored: once, ..ExtentSpace::default() });
        let scaled =
            |bytes: u64, to: u64| (u128::from(bytes) * u128::from(to) / u128::from(once.max(1))) as u64;
        let needed = stored.saturating_sub(dead);
        let snapshots = if self.state == State::Kept { needed } else { in_snapshots.min(needed) };
        let files = scaled(needed - snapshots, redundant);
        let is_trashed = self.state == State::Trashed;
        let parts = SpaceParts {
            files_bytes: if is_trashed { 0 } else { files },
            snapshots_bytes: scaled(snapshots, redundant),
            trash_bytes: if is_trashed { files } else { 0 },
            holds_bytes: scaled(held, redundant),
            dead_bytes: scaled(dead, redundant),
            overhead_bytes: scaled(stored + held, blocks + headers - redundant),
            pending_bytes: 0,
        };
        DataSize { logical_bytes: self.logical, stored_bytes: scaled(stored + held, blocks), parts }
    }
}

#[cfg(test)]
mod tests {
    use super::{ExtentSpace, Figures, Redundancy, Scanned, State};

    #[test]
    fn the_parts_add_up_to_the_blocks_and_follow_the_counts() {
        let (mut scanned, code) = (Scanned::default(), Redundancy::coded(2, 1).expect("a code"));
        (0..10).for_each(|_| scanned.add(100 << 10, code));
        let counts =
            ExtentSpace { stored: 900 << 10, dead: 200 << 10, held: 100 << 10, ..Default::default() };
        let figures = Figures { logical: 0, scanned, state: State::Trashed, counts: Some(counts) };
        let kib = |figures: Figures| figures.size(300 << 10).parts.named().map(|(_, bytes)| bytes >> 10);
        // A shard of 50 KiB takes 13 blocks, and one for its header.
        assert_eq!(kib(figures), [0, 450, 600, 150, 300, 30 * (56 - 50), 0]);
        assert_eq!(kib(Figures { state: State::Kept, ..figures })[..3], [0, 1050, 0]);
        assert_eq!(kib(Figures { state: State::InUse, counts: None, ..figures })[..5], [1050, 450, 0, 0, 0]);
    }
}
