//! LZ4 and Zstandard for one frame.

use std::cell::RefCell;

use types::Compression;
use zstd::zstd_safe::{CCtx, DCtx};

/// Zstandard's default.
const ZSTD_LEVEL: i32 = 3;

thread_local! {
    // Creating a context takes longer than a frame does.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The output buffer size that [`compress`] needs for `len` input bytes.
pub(crate) fn room_for(len: usize) -> usize {
    lz4_flex::block::get_maximum_output_size(len).max(zstd::zstd_safe::compress_bound(len))
}

/// Returns the number of compressed bytes.
pub(crate) fn compress(method: Compression, plain: &[u8], room: &mut [u8]) -> Option<usize> {
    match method {
        Compression::None => None,
        Compression::Lz4 => lz4_flex::block::compress_into(plain, room).ok(),
        Compression::Zstd => {
            COMPRESSOR.with_borrow_mut(|context| context.compress(room, plain, ZSTD_LEVEL).ok())
        }
    }
}

/// Returns whether `compressed` fills `plain` exactly.
pub(crate) fn decompress(method: Compression, compressed: &[u8], plain: &mut [u8]) -> bool {
    let len = match method {
        Compression::None => None,
        Compression::Lz4 => lz4_flex::block::decompress_into(compressed, plain).ok(),
        Compression::Zstd => {
            DECOMPRESSOR.with_borrow_mut(|context| context.decompress(plain, compressed).ok())
        }
    };
    len == Some(plain.len())
}
