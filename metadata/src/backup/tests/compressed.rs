//! Version 3, whose chunks are compressed.

use super::super::columns::{compress, decompress};
use super::super::format::{CHUNK_MAX, Encoding, ROW_HEAD_BYTES};
use super::{Row, read, written, written_as};

fn noise(seed: u64, len: usize) -> Vec<u8> {
    let word = |n: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&n.to_le_bytes(), seed).to_le_bytes();
    (0..).flat_map(word).take(len).collect()
}

#[test]
fn version_3_as_it_was_written() {
    let stored = "\
        48464d424b50303103000000da7ca5840909090909090909090909090909090903000000000000004d00000000000000\
        d202964900000000030000000000000048464d4316b094050000000000000000030000002a00000028b52ffd20e60d01\
        00b00200030000000200c8010002020300040105ff0103090300441cfd8b85b4e50848464d45e6d4b942010000000000\
        0000030000000000000071d1090642c5e111cc0a0de9a9e3e561";
    let rows = [(vec![1, 2], vec![3, 4, 5]), (vec![1, 3], vec![9; 200]), (vec![1, 4], vec![3, 5, 4])];
    assert_eq!(read(&hex::decode(stored).unwrap()).unwrap().1, rows);
}

#[test]
fn rows_are_stored_by_column_as_differences() {
    let plain =
        hex::decode("010001000000 0107 010002000000 020809 010001000000 0306".replace(' ', "")).unwrap();
    let arranged = zstd::bulk::decompress(&compress(&plain).unwrap(), 100).unwrap();
    let expected = "010001000000 010002000000 010001000000 0102 07ff 02 08 09".replace(' ', "");
    assert_eq!(hex::encode(arranged), expected);
}

#[test]
fn a_row_takes_little_more_than_its_random_bytes() {
    for count in [5_000_u64, 20_000] {
        // Like an extent row: a counter in the key, and a checksum among constant fields.
        let row = |n: u64| ([&[1; 14][..], &n.to_be_bytes()].concat(), [noise(n, 4), vec![7; 40]].concat());
        let rows: Vec<Row> = (0..count).map(row).collect();
        let (plain, (bytes, compressed)) = (written(&rows).1, written_as(&rows, Encoding::Compressed));
        assert!(plain.bytes > 72 * count && compressed.bytes < 5 * count, "{plain:?} {compressed:?}");
        assert!(read(&bytes).unwrap().1 == rows);
    }
}

#[test]
fn the_largest_chunk_is_read_even_if_it_grows() {
    let (small, large) = ((256 << 10) - 1, CHUNK_MAX - (256 << 10));
    let rows =
        [(1_u8, small), (2, large)].map(|(n, len)| (vec![n], noise(n.into(), len - 1 - ROW_HEAD_BYTES)));
    let (bytes, _) = written_as(&rows, Encoding::Compressed);
    assert!(bytes.len() > written(&rows).0.len());
    assert!(read(&bytes).unwrap().1 == rows);
}

#[test]
fn lengths_that_do_not_fit_the_chunk_are_refused() {
    let frame = |text: &str| zstd::bulk::compress(&hex::decode(text.replace(' ', "")).unwrap(), 1).unwrap();
    let one_row = frame("010001000000 0107");
    assert!(decompress(&one_row, 1).is_some());
    assert_eq!([0, 2, usize::MAX].map(|rows| decompress(&one_row, rows)), [None, None, None]);
    assert_eq!(decompress(&frame("ffffffffffff 010001000000 0107"), 2), None);
    assert_eq!(decompress(&zstd::bulk::compress(&vec![0; CHUNK_MAX + 2], 1).unwrap(), 174_763), None);
}
