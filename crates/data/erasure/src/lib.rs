//! A systematic Reed-Solomon code over GF(2^8): any K of an extent's shards give all others.
//!
//! Shards 0 to K - 1 are the data. The parity of shard `i` is the sum of `data[j] / (i ^ j)`, a Cauchy matrix, over the polynomial
//! 0x11d. That is ISA-L's `gf_gen_cauchy1_matrix`, and it is a stored format. A parity shard does not depend on how many there are.
//!
//! | module | has |
//! |---|---|
//! | `field` | the arithmetic |
//! | `matrix` | the coefficients that turn some shards into others |
//! | `kernel` | their application to bytes, in AVX2, NEON and portable code |

mod field;
mod kernel;
mod matrix;
#[cfg(test)]
mod tests;

pub use kernel::Kernel;
pub use matrix::{Matrix, SHARDS_MAX};
