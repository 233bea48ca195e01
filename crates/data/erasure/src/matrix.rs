//! The coefficients that turn some shards into others.

use crate::field::{invert, multiply};
use crate::kernel::Kernel;

/// The most shards of an extent, data and parity together.
pub const SHARDS_MAX: usize = 16;

/// The factor of each input in one output.
pub(crate) type Row = [u8; SHARDS_MAX];

/// Computes shards from K other shards of the same extent.
#[derive(Clone, Debug)]
pub struct Matrix {
    inputs: usize,
    rows: Vec<Row>,
}

/// The generator matrix row that computes `shard` from the `k` data shards.
fn generator(k: usize, shard: usize) -> Row {
    std::array::from_fn(|data| match () {
        () if data >= k => 0,
        () if shard < k => u8::from(shard == data),
        () => invert((shard ^ data) as u8),
    })
}

fn add_multiple(sum: &mut Row, factor: u8, row: &Row) {
    sum.iter_mut().zip(row).for_each(|(sum, value)| *sum ^= multiply(factor, *value));
}

/// The rows that recover the data shards from the shards `have`, found by Gauss-Jordan elimination.
fn inverse(have: &[usize]) -> Vec<Row> {
    let k = have.len();
    let mut rows: Vec<[Row; 2]> = (0..k).map(|at| [generator(k, have[at]), generator(k, at)]).collect();
    for column in 0..k {
        let pivot =
            (column..k).find(|at| rows[*at][0][column] != 0).expect("distinct shards are independent");
        rows.swap(column, pivot);
        let scale = invert(rows[column][0][column]);
        let pivot = rows[column].map(|half| half.map(|value| multiply(scale, value)));
        for row in &mut rows {
            let factor = row[0][column];
            row.iter_mut().zip(&pivot).for_each(|(half, pivot)| add_multiple(half, factor, pivot));
        }
        rows[column] = pivot;
    }
    rows.into_iter().map(|[_, inverse]| inverse).collect()
}

impl Matrix {
    /// The matrix that gives the shards `wanted` from the shards `have`, of which there are K. Shards are numbered from 0.
    ///
    /// # Panics
    /// If `have` is empty or names a shard twice, or a number is not below [`SHARDS_MAX`].
    pub fn new(have: &[usize], wanted: &[usize]) -> Matrix {
        assert!(
            !have.is_empty() && have.iter().chain(wanted).all(|shard| *shard < SHARDS_MAX),
            "invalid shards"
        );
        let inverse = inverse(have);
        let row = |shard: &usize| {
            let mut row = Row::default();
            for (factor, data) in generator(have.len(), *shard).into_iter().zip(&inverse) {
                add_multiple(&mut row, factor, data);
            }
            row
        };
        Matrix { inputs: have.len(), rows: wanted.iter().map(row).collect() }
    }

    /// The matrix that gives `parity` parity shards from `data` data shards.
    ///
    /// # Panics
    /// If there are no data shards, or more than [`SHARDS_MAX`] shards.
    pub fn encoding(data: usize, parity: usize) -> Matrix {
        assert!(data > 0 && data + parity <= SHARDS_MAX, "invalid numbers of shards");
        Matrix { inputs: data, rows: (data..data + parity).map(|shard| generator(data, shard)).collect() }
    }

    /// Overwrites `outputs`. All shards have one length; the same range of each may stand for the whole.
    ///
    /// # Panics
    /// If the numbers of shards are not those of the matrix, or their lengths differ.
    pub fn apply(&self, inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
        self.apply_with(Kernel::best(), inputs, outputs);
    }

    /// As [`Matrix::apply`], with a given kernel.
    ///
    /// # Panics
    /// As [`Matrix::apply`].
    pub fn apply_with(&self, kernel: Kernel, inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
        assert!(inputs.len() == self.inputs && outputs.len() == self.rows.len(), "wrong number of shards");
        kernel.run(&self.rows, inputs, outputs);
    }
}
