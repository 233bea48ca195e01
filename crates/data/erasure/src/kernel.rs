//! Applies a matrix to bytes. A product is the sum of two lookups, one for each nibble, which a vector shuffle does for many bytes.

#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(target_arch = "aarch64")]
mod neon;

use crate::field::multiply;
use crate::matrix::Row;

/// Outputs that one pass over the inputs computes. Their sums stay in registers.
const OUTPUTS_AT_ONCE: usize = 4;

/// An implementation that this processor can run. All give the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kernel(Kind);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Portable,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
}

impl Kernel {
    /// The kernel that uses no vector instructions.
    pub const PORTABLE: Kernel = Kernel(Kind::Portable);

    /// The fastest kernel that this processor supports.
    pub fn best() -> Kernel {
        #[cfg(target_arch = "x86_64")]
        if std::arch::is_x86_feature_detected!("avx2") {
            return Kernel(Kind::Avx2);
        }
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("neon") {
            return Kernel(Kind::Neon);
        }
        Kernel::PORTABLE
    }

    pub(crate) fn run(self, rows: &[Row], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
        let len = inputs[0].len();
        let mut lens =
            inputs.iter().map(|input| input.len()).chain(outputs.iter().map(|output| output.len()));
        assert!(lens.all(|other| other == len), "the shards differ in length");
        for (rows, outputs) in rows.chunks(OUTPUTS_AT_ONCE).zip(outputs.chunks_mut(OUTPUTS_AT_ONCE)) {
            let done = match rows.len() {
                1 => self.vectors::<1>(rows, inputs, outputs),
                2 => self.vectors::<2>(rows, inputs, outputs),
                3 => self.vectors::<3>(rows, inputs, outputs),
                _ => self.vectors::<OUTPUTS_AT_ONCE>(rows, inputs, outputs),
            };
            for (row, output) in rows.iter().zip(outputs).filter(|_| done < len) {
                portable(row, inputs, done, &mut output[done..]);
            }
        }
    }

    /// Computes the first bytes of `N` outputs, and returns how many.
    #[allow(unsafe_code)]
    fn vectors<const N: usize>(self, rows: &[Row], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) -> usize {
        match self.0 {
            Kind::Portable => 0,
            // SAFETY: `best` has detected the feature, and `run` has compared the lengths.
            #[cfg(target_arch = "x86_64")]
            Kind::Avx2 => unsafe { avx2::run::<N>(rows, inputs, outputs) },
            // SAFETY: the same.
            #[cfg(target_arch = "aarch64")]
            Kind::Neon => unsafe { neon::run::<N>(rows, inputs, outputs) },
        }
    }
}

/// Computes one output from byte `from` on.
fn portable(row: &Row, inputs: &[&[u8]], from: usize, output: &mut [u8]) {
    output.fill(0);
    for (factor, input) in row.iter().zip(inputs) {
        let products: [u8; 256] = std::array::from_fn(|byte| multiply(*factor, byte as u8));
        output.iter_mut().zip(&input[from..]).for_each(|(sum, byte)| *sum ^= products[usize::from(*byte)]);
    }
}
