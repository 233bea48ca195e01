//! The kernel for x86-64 with AVX2.

#![allow(unsafe_code)]

use std::arch::x86_64::{
    __m256i, _mm_loadu_si128, _mm256_and_si256, _mm256_broadcastsi128_si256, _mm256_loadu_si256,
    _mm256_set1_epi8, _mm256_setzero_si256, _mm256_shuffle_epi8, _mm256_srli_epi64, _mm256_storeu_si256,
    _mm256_xor_si256,
};

use crate::field::NIBBLES;
use crate::matrix::{Row, SHARDS_MAX};

const VECTOR: usize = size_of::<__m256i>();

/// Two vectors at a time: a cache line of each shard, and half as many loads of tables.
const STEP: usize = 2 * VECTOR;

/// Computes `N` outputs up to the last whole step, and returns that length.
///
/// # Safety
/// The processor has AVX2, and all shards have one length.
#[target_feature(enable = "avx2")]
pub(super) unsafe fn run<const N: usize>(rows: &[Row], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) -> usize {
    let (zero, mask) = (_mm256_setzero_si256(), _mm256_set1_epi8(15));
    let mut tables = [[[zero; 2]; N]; SHARDS_MAX];
    for (input, tables) in tables.iter_mut().enumerate().take(inputs.len()) {
        for (row, halves) in rows.iter().zip(tables) {
            for (half, table) in halves.iter_mut().zip(&NIBBLES[usize::from(row[input])]) {
                // SAFETY: a table has 16 bytes.
                *half = _mm256_broadcastsi128_si256(unsafe { _mm_loadu_si128(table.as_ptr().cast()) });
            }
        }
    }
    let outputs: [*mut u8; N] = std::array::from_fn(|output| outputs[output].as_mut_ptr());
    let len = inputs[0].len() / STEP * STEP;
    for at in (0..len).step_by(STEP) {
        let mut sums = [[zero; 2]; N];
        for (input, tables) in inputs.iter().zip(&tables) {
            for part in 0..2 {
                // SAFETY: the step ends within `len`.
                let bytes = unsafe { _mm256_loadu_si256(input.as_ptr().add(at + part * VECTOR).cast()) };
                let low = _mm256_and_si256(bytes, mask);
                let high = _mm256_and_si256(_mm256_srli_epi64::<4>(bytes), mask);
                for (sums, table) in sums.iter_mut().zip(tables) {
                    let (low, high) =
                        (_mm256_shuffle_epi8(table[0], low), _mm256_shuffle_epi8(table[1], high));
                    sums[part] = _mm256_xor_si256(sums[part], _mm256_xor_si256(low, high));
                }
            }
        }
        for (output, sums) in outputs.iter().zip(sums) {
            for (part, sum) in sums.into_iter().enumerate() {
                // SAFETY: the step ends within `len`, and the caller has lent the outputs exclusively.
                unsafe { _mm256_storeu_si256(output.add(at + part * VECTOR).cast(), sum) };
            }
        }
    }
    len
}
