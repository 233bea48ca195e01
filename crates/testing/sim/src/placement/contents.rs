//! The contents of files, which are generated again for each comparison.

use types::VolumeId;

use super::world::State;

/// Compressible contents consist of runs of this many random bytes, each written twice.
const RUN: usize = 512;

/// The bytes of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contents {
    seed: u64,
    /// About the bytes that are stored.
    random_bytes: usize,
    pub(super) is_compressible: bool,
}

impl Contents {
    pub(super) fn bytes(&self) -> Vec<u8> {
        let random = random::content(self.seed, self.random_bytes);
        if !self.is_compressible {
            return random;
        }
        random.chunks(RUN).flat_map(|run| [run, run]).collect::<Vec<_>>().concat()
    }
}

impl State {
    /// The contents of a new file. With reductions, most large files are compressible, and some files are duplicates.
    pub(super) fn draw_contents(&mut self, volume: VolumeId) -> Contents {
        if self.has_reductions
            && self.random.percent(40)
            && let Some(original) = self.pick(&self.model.files_of(volume))
        {
            return original.contents;
        }
        // The least sizes for two and for four data shards.
        let (least, more) =
            if self.has_codes { (self.random.pick(&[16, 32 << 10, 64 << 10]), 5_000) } else { (16, 200) };
        Contents {
            seed: self.files_created,
            random_bytes: (least + self.random.below(more)) as usize,
            is_compressible: self.has_reductions && least > 16 && self.random.percent(80),
        }
    }
}
