//! The kernel for 64-bit ARM.

#![allow(unsafe_code)]

use std::arch::aarch64::{
    uint8x16_t, vandq_u8, vdupq_n_u8, veorq_u8, vld1q_u8, vqtbl1q_u8, vshrq_n_u8, vst1q_u8,
};

use crate::field::NIBBLES;
use crate::matrix::Row;

const VECTOR: usize = size_of::<uint8x16_t>();

/// Vectors at a time: a cache line of each shard.
const PARTS: usize = 4;

/// Computes `N` outputs up to the last whole step, and returns that length.
///
/// # Safety
/// The processor has NEON, and all shards have one length.
#[target_feature(enable = "neon")]
pub(super) unsafe fn run<const N: usize>(rows: &[Row], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) -> usize {
    let outputs: [*mut u8; N] = std::array::from_fn(|output| outputs[output].as_mut_ptr());
    let (len, mask) = (inputs[0].len() / (PARTS * VECTOR) * (PARTS * VECTOR), vdupq_n_u8(15));
    for at in (0..len).step_by(PARTS * VECTOR) {
        let mut sums = [[vdupq_n_u8(0); PARTS]; N];
        for (column, input) in inputs.iter().enumerate() {
            // SAFETY: the step ends within `len`.
            let load = |part| unsafe { vld1q_u8(input.as_ptr().add(at + part * VECTOR)) };
            let parts: [uint8x16_t; PARTS] = std::array::from_fn(load);
            for (sums, row) in sums.iter_mut().zip(rows) {
                let [low, high] = &NIBBLES[usize::from(row[column])];
                // SAFETY: a table has 16 bytes.
                let (low, high) = unsafe { (vld1q_u8(low.as_ptr()), vld1q_u8(high.as_ptr())) };
                for (sum, bytes) in sums.iter_mut().zip(parts) {
                    let low = vqtbl1q_u8(low, vandq_u8(bytes, mask));
                    *sum = veorq_u8(*sum, veorq_u8(low, vqtbl1q_u8(high, vshrq_n_u8::<4>(bytes))));
                }
            }
        }
        for (output, sums) in outputs.iter().zip(sums) {
            for (part, sum) in sums.into_iter().enumerate() {
                // SAFETY: the step ends within `len`, and the caller has lent the outputs exclusively.
                unsafe { vst1q_u8(output.add(at + part * VECTOR), sum) };
            }
        }
    }
    len
}

#[cfg(test)]
mod tests {
    use crate::kernel::{Kernel, Kind, portable};
    use crate::matrix::SHARDS_MAX;

    /// The stage `arm64` requires this test by name.
    #[test]
    fn the_neon_kernel_is_chosen_and_multiplies_every_byte_by_every_factor() {
        assert_eq!(Kernel::best(), Kernel(Kind::Neon));
        let input: Vec<u8> = (0..=255).collect();
        for factor in 0..=255 {
            let row = [factor; SHARDS_MAX];
            let (mut found, mut expected) = ([0xaa; 256], [0; 256]);
            let done = Kernel::best().vectors::<1>(&[row], &[&input], &mut [&mut found]);
            portable(&row, &[&input], 0, &mut expected);
            assert_eq!((done, found), (256, expected), "factor {factor}");
        }
    }
}
