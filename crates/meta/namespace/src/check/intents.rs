//! Checks the intent log.

use alloc::collections::BTreeSet;
use types::{Dseq, Ino};

use super::files::{Inodes, Window};
use super::tree::numbers;
use super::{Check, Fault};
use crate::intent::{Intent, Marker};
use crate::keys::{self, kind};
use crate::rows::RowsError;

impl Check<'_> {
    /// Checks each intent (`Z`) against its inode, and that exactly the files with intents have a marker row (`R`).
    pub(super) fn intents(&mut self, window: &Window, inodes: &Inodes) -> Result<(), RowsError> {
        let mut logged = BTreeSet::new();
        self.each_in(&window.keys(self.id, kind::INTENT), |check, key, row: Intent| {
            let (ino, last) = numbers(key);
            logged.insert(ino);
            let fault = match inodes.get(&ino).map(|seen| &seen.inode) {
                None => Fault::NoInode,
                Some(_) if (row.ino, row.last()) != (Ino(ino), Some(Dseq(last))) => {
                    Fault::BadIntent("is invalid or does not match its key")
                }
                Some(inode) if inode.grant != row.grant => {
                    Fault::BadIntent("has another grant than its file")
                }
                Some(inode) if Dseq(last) <= inode.applied => Fault::BadIntent("is already committed"),
                Some(_) => return,
            };
            check.problem(key, fault);
        })?;
        self.each_in(&window.keys(self.id, kind::LOGGED), |check, key, _: Marker| {
            if !logged.remove(&keys::last_u64(key)) {
                check.problem(key, Fault::BadIntent("marker belongs to a file without intents"));
            }
        })?;
        for ino in logged {
            let marker = keys::of_inode(self.id, kind::LOGGED, Ino(ino));
            self.problem(&marker, Fault::BadIntent("marker is missing"));
        }
        Ok(())
    }
}
