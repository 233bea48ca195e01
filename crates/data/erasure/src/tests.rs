//! The code against its definition, and the kernels against each other.

use crate::field::{invert, multiply};
use crate::{Kernel, Matrix, SHARDS_MAX};

fn apply(kernel: Kernel, matrix: &Matrix, inputs: &[&[u8]], count: usize) -> Vec<Vec<u8>> {
    let mut outputs = vec![vec![0xee; inputs[0].len()]; count];
    matrix.apply_with(kernel, inputs, &mut outputs.iter_mut().map(Vec::as_mut_slice).collect::<Vec<_>>());
    outputs
}

/// Data and parity.
fn shards(kernel: Kernel, k: usize, m: usize, len: usize) -> Vec<Vec<u8>> {
    let data: Vec<Vec<u8>> = (0..k).map(|shard| random::content(shard as u64, len)).collect();
    let parity =
        apply(kernel, &Matrix::encoding(k, m), &data.iter().map(Vec::as_slice).collect::<Vec<_>>(), m);
    [data, parity].concat()
}

#[test]
fn every_element_has_its_inverse() {
    assert!((1..=255).all(|a| multiply(a, invert(a)) == 1));
    assert_eq!((multiply(0x80, 2), invert(2)), (0x1d, 0x8e));
}

/// Stored shards depend on these. They are rows 4 and 5 of ISA-L's `gf_gen_cauchy1_matrix` for four data shards.
#[test]
fn the_coefficients_of_4_plus_2_are_fixed() {
    let units: [&[u8]; 4] = [&[1, 0, 0, 0], &[0, 1, 0, 0], &[0, 0, 1, 0], &[0, 0, 0, 1]];
    let parity = apply(Kernel::best(), &Matrix::encoding(4, 2), &units, 2);
    assert_eq!(parity, [[0x47, 0xa7, 0x7a, 0xba], [0xa7, 0x47, 0xba, 0x7a]]);
}

#[test]
fn the_kernels_agree_for_every_scheme_and_tail() {
    for k in 1..SHARDS_MAX {
        for (m, len) in (1..=SHARDS_MAX - k).zip([1_000, 64, 63, 65, 0, 4_096, 129].into_iter().cycle()) {
            assert!(
                shards(Kernel::best(), k, m, len) == shards(Kernel::PORTABLE, k, m, len),
                "{k}+{m}, {len} bytes"
            );
        }
    }
}

#[test]
fn any_k_shards_give_all_others() {
    for (k, m) in [(2, 1), (4, 2), (8, 3), (12, 4)] {
        let all = shards(Kernel::best(), k, m, 100);
        for kept in (0_u32..1 << (k + m)).filter(|kept| kept.count_ones() as usize == k) {
            let (mut have, lost): (Vec<usize>, Vec<usize>) =
                (0..k + m).partition(|shard| kept >> shard & 1 == 1);
            have.rotate_left(kept as usize % k);
            let inputs: Vec<&[u8]> = have.iter().map(|shard| all[*shard].as_slice()).collect();
            let rebuilt = apply(Kernel::best(), &Matrix::new(&have, &lost), &inputs, m);
            assert!(rebuilt.iter().eq(lost.iter().map(|shard| &all[*shard])), "{k}+{m} without {lost:?}");
        }
    }
}

#[test]
#[should_panic(expected = "differ in length")]
fn shards_of_different_lengths_are_refused() {
    Matrix::encoding(2, 1).apply(&[&[0; 128], &[0; 64]], &mut [&mut [0; 128]]);
}
