//! Sorted rows in a temporary file. Memory holds one key for each block, which is about 1/1,500 of the file.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use namespace::{Rows, RowsError};

/// A block ends with the row that reaches this size. Each lookup reads a whole block.
const BLOCK_BYTES: usize = 128 << 10;

/// A run of rows in the file. Each key and each value follows its length.
struct Block {
    last_key: Vec<u8>,
    bytes: Range<u64>,
}

/// The file while it is written.
pub(crate) struct Spool {
    written: Spooled,
    pending: Vec<u8>,
    last_key: Vec<u8>,
}

/// The complete file.
pub(crate) struct Spooled {
    file: File,
    blocks: Vec<Block>,
}

impl Spool {
    pub(crate) fn new(file: File) -> Spool {
        Spool { written: Spooled { file, blocks: Vec::new() }, pending: Vec::new(), last_key: Vec::new() }
    }

    /// Appends a row. Keys must ascend.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.pending.len() >= BLOCK_BYTES {
            self.end_block()?;
        }
        for field in [key, value] {
            self.pending.extend_from_slice(&(field.len() as u32).to_le_bytes());
            self.pending.extend_from_slice(field);
        }
        key.clone_into(&mut self.last_key);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Spooled> {
        self.end_block()?;
        Ok(self.written)
    }

    fn end_block(&mut self) -> io::Result<()> {
        let Spooled { file, blocks } = &mut self.written;
        file.write_all(&self.pending)?;
        let start = blocks.last().map_or(0, |block| block.bytes.end);
        blocks
            .push(Block { last_key: self.last_key.clone(), bytes: start..start + self.pending.len() as u64 });
        self.pending.clear();
        Ok(())
    }
}

impl Rows for Spooled {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        let mut found = None;
        self.scan(key, &[key, &[0]].concat(), false, &mut |_, value| {
            found = Some(value.to_vec());
            false
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        if backward {
            return Err(RowsError("the rows of an export cannot be read backward".into()));
        }
        let first = self.blocks.partition_point(|block| block.last_key.as_slice() < from);
        for Block { bytes, .. } in &self.blocks[first..] {
            let mut block = vec![0; (bytes.end - bytes.start) as usize];
            let read = self.file.read_exact_at(&mut block, bytes.start);
            read.map_err(|error| RowsError(format!("cannot read the temporary file: {error}")))?;
            let mut rest = block.as_slice();
            while !rest.is_empty() {
                let row = take_field(&mut rest).zip(take_field(&mut rest));
                let (key, value) = row.ok_or_else(|| RowsError("the temporary file is damaged".into()))?;
                if key >= to || (key >= from && !each(key, value)) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *bytes = rest;
    Some(field)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{BLOCK_BYTES, Rows, Spool};

    #[test]
    fn every_range_equals_that_of_a_map() {
        for (count, blocks) in [(0, 1), (9, 3), (10, 4)] {
            let map: BTreeMap<_, _> =
                (0..count).map(|row| (vec![2 * row + 1], vec![row; BLOCK_BYTES / 3])).collect();
            let mut spool = Spool::new(tempfile::tempfile().expect("a file"));
            map.iter().for_each(|(key, value)| spool.push(key, value).expect("a write"));
            let spooled = spool.finish().expect("a write");
            assert_eq!(spooled.blocks.len(), blocks);
            for from in 0..22 {
                assert_eq!(spooled.get(&[from]), Rows::get(&map, &[from]));
                for to in from..22 {
                    let first_five = |rows: &dyn Rows| {
                        let mut found = Vec::new();
                        let mut each = |key: &[u8], value: &[u8]| {
                            found.push((key[0], value[0]));
                            found.len() < 5
                        };
                        rows.scan(&[from], &[to], false, &mut each).map(|()| found)
                    };
                    assert_eq!(first_five(&spooled), first_five(&map), "{from}..{to}");
                }
            }
        }
    }
}
