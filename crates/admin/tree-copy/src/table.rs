//! A hash table in a temporary file. The kernel caches as much of it as memory allows.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A slot has a key of 16 bytes and a value of 8. The key 0 marks an empty slot.
const SLOT: u64 = 24;

/// Maps hashes to numbers, with linear probing. It is at most half full.
pub struct Table {
    dir: PathBuf,
    file: File,
    slots: u64,
    used: u64,
}

/// A hash of some numbers, which is never 0.
pub fn key(numbers: &[u64]) -> u128 {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    xxhash_rust::xxh3::xxh3_128(&bytes).max(1)
}

impl Table {
    /// An empty table that holds `capacity` keys before it must grow.
    pub fn new(dir: &Path, capacity: u64) -> io::Result<Table> {
        let (file, slots) = (tempfile::tempfile_in(dir)?, 2 * capacity.max(8));
        file.set_len(slots * SLOT)?;
        Ok(Table { dir: dir.to_owned(), file, slots, used: 0 })
    }

    pub fn get(&self, key: u128) -> io::Result<Option<u64>> {
        Ok(self.probe(key)?.1)
    }

    /// Adds a key. Returns false, and changes nothing, if the table has it already.
    pub fn insert(&mut self, key: u128, value: u64) -> io::Result<bool> {
        if 2 * self.used >= self.slots {
            self.grow()?;
        }
        let (slot, None) = self.probe(key)? else { return Ok(false) };
        self.file.write_all_at(&[&key.to_le_bytes()[..], &value.to_le_bytes()[..]].concat(), slot * SLOT)?;
        self.used += 1;
        Ok(true)
    }

    /// The slot that has the key, with its value, or else the empty slot where it belongs.
    fn probe(&self, key: u128) -> io::Result<(u64, Option<u64>)> {
        let mut slot = key as u64 % self.slots;
        loop {
            let mut bytes = [0; SLOT as usize];
            self.file.read_exact_at(&mut bytes, slot * SLOT)?;
            match read_slot(&mut &bytes[..])? {
                (0, _) => return Ok((slot, None)),
                (found, value) if found == key => return Ok((slot, Some(value))),
                _ => slot = (slot + 1) % self.slots,
            }
        }
    }

    fn grow(&mut self) -> io::Result<()> {
        let mut larger = Table::new(&self.dir, self.slots)?;
        let mut slots = BufReader::new(&self.file);
        for _ in 0..self.slots {
            let (key, value) = read_slot(&mut slots)?;
            if key != 0 {
                larger.insert(key, value)?;
            }
        }
        *self = larger;
        Ok(())
    }
}

fn read_slot(from: &mut impl Read) -> io::Result<(u128, u64)> {
    let (mut key, mut value) = ([0; 16], [0; 8]);
    from.read_exact(&mut key)?;
    from.read_exact(&mut value)?;
    Ok((u128::from_le_bytes(key), u64::from_le_bytes(value)))
}

#[cfg(test)]
mod tests {
    use super::{Table, key};

    #[test]
    fn keys_keep_their_first_values_while_the_table_grows() {
        let mut table = Table::new(&std::env::temp_dir(), 0).expect("a table");
        for number in 0..500 {
            assert!(table.insert(key(&[number]), number).expect("a new key"));
            assert!(!table.insert(key(&[number / 2]), 0).expect("an old key"));
        }
        for number in 0..1000 {
            assert_eq!(table.get(key(&[number])).expect("a lookup"), (number < 500).then_some(number));
        }
    }
}
