//! The erasure code beside ISA-L, which is loaded when it is needed, so that no build depends on it.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_void};

use anyhow::ensure;
use erasure::Matrix;

use crate::bench::snapshots::{in_turns, milliseconds};

const K: usize = 4;
const M: usize = 2;

/// A shard of a full extent.
const SHARD: usize = 256 << 10;

const PASSES: usize = 2_000;

/// `gf_gen_cauchy1_matrix`, `gf_invert_matrix`, `ec_init_tables` and `ec_encode_data` of erasure_code.h.
type Generate = unsafe extern "C" fn(*mut u8, c_int, c_int);
type Invert = unsafe extern "C" fn(*mut u8, *mut u8, c_int) -> c_int;
type InitTables = unsafe extern "C" fn(c_int, c_int, *const u8, *mut u8);
type Encode = unsafe extern "C" fn(c_int, c_int, c_int, *const u8, *const *const u8, *const *mut u8);

fn symbol(name: &CStr) -> anyhow::Result<*mut c_void> {
    // SAFETY: both names end in a zero, and the library has no initializers with preconditions. It stays loaded.
    let found = unsafe {
        let library = libc::dlopen(c"libisal.so.2".as_ptr(), libc::RTLD_NOW);
        ensure!(!library.is_null(), "ISA-L is missing; install the package libisal2");
        libc::dlsym(library, name.as_ptr())
    };
    ensure!(!found.is_null(), "ISA-L lacks {name:?}");
    Ok(found)
}

/// ISA-L's tables for the parity, and for the first two data shards from all others.
fn tables() -> anyhow::Result<[[u8; 32 * K * M]; 2]> {
    let (mut matrix, mut inverse, mut tables) = ([0; (K + M) * K], [0; K * K], [[0; 32 * K * M]; 2]);
    // SAFETY: the types are those of the header, and the buffers have the sizes that it demands.
    unsafe {
        let generate = std::mem::transmute::<*mut c_void, Generate>(symbol(c"gf_gen_cauchy1_matrix")?);
        let invert = std::mem::transmute::<*mut c_void, Invert>(symbol(c"gf_invert_matrix")?);
        let init = std::mem::transmute::<*mut c_void, InitTables>(symbol(c"ec_init_tables")?);
        generate(matrix.as_mut_ptr(), (K + M) as c_int, K as c_int);
        init(K as c_int, M as c_int, matrix[K * K..].as_ptr(), tables[0].as_mut_ptr());
        ensure!(
            invert(matrix[M * K..].as_mut_ptr(), inverse.as_mut_ptr(), K as c_int) == 0,
            "a singular matrix"
        );
        init(K as c_int, M as c_int, inverse.as_ptr(), tables[1].as_mut_ptr());
    }
    Ok(tables)
}

/// MB/s of data for encoding and for decoding, each ours and ISA-L's. Fails if the two give other bytes.
pub fn rates(rounds: usize) -> anyhow::Result<[[f64; 2]; 2]> {
    // SAFETY: the type is that of the header.
    let encode = unsafe { std::mem::transmute::<*mut c_void, Encode>(symbol(c"ec_encode_data")?) };
    let content = random::content(1, K * SHARD);
    // Aligned to a page, as the buffers of extents are.
    let mut memory = vec![0_u8; (K + M + 1) * SHARD];
    let aligned = memory.as_ptr().align_offset(4_096);
    let (inputs, outputs) = memory[aligned..][..(K + M) * SHARD].split_at_mut(K * SHARD);
    inputs.copy_from_slice(&content);
    let (inputs, mut rates): (Vec<&[u8]>, _) = (inputs.chunks(SHARD).collect(), [[0.0; 2]; 2]);
    let mut outputs: Vec<&mut [u8]> = outputs.chunks_mut(SHARD).collect();
    let matrices = [Matrix::encoding(K, M), Matrix::new(&[2, 3, 4, 5], &[0, 1])];
    for ((matrix, tables), rates) in matrices.iter().zip(tables()?).zip(&mut rates) {
        let (from, mut results): (Vec<*const u8>, _) =
            (inputs.iter().map(|input| input.as_ptr()).collect(), [Vec::new(), Vec::new()]);
        *rates = in_turns(rounds, |turn, _| {
            outputs.iter_mut().for_each(|output| output.fill(0));
            let to: Vec<*mut u8> = outputs.iter_mut().map(|output| output.as_mut_ptr()).collect();
            let took = milliseconds(|| {
                for _ in 0..PASSES {
                    match turn {
                        0 => matrix.apply(&inputs, &mut outputs),
                        // SAFETY: there are K inputs and M outputs of this length.
                        _ => unsafe {
                            encode(
                                SHARD as c_int,
                                K as c_int,
                                M as c_int,
                                tables.as_ptr(),
                                from.as_ptr(),
                                to.as_ptr(),
                            )
                        },
                    }
                }
                Ok(())
            })?;
            results[turn] = outputs.concat();
            Ok((PASSES * K * SHARD) as f64 / 1e3 / took)
        })?;
        ensure!(results[0] == results[1], "ISA-L computes other shards");
    }
    Ok(rates)
}
