//! Notices when a transfer moves files to a path with another redundancy or class. Their data is not sent again, so a job must convert it.

use std::collections::BTreeMap;

use namespace::replication::Record;
use types::{Ino, Labels};

use crate::{Error, Paths};

/// With more inodes than this, the leader reviews the volume in any case.
const UNLINKED_MAX: usize = 1 << 16;

/// The inodes that have lost a name, each with its former labels. `None` unless all pages so far were seen.
#[derive(Default)]
pub(super) struct Moves(Option<BTreeMap<Ino, Labels>>);

impl Moves {
    /// Looks at a page just before it is applied.
    pub(super) async fn note(
        &mut self,
        paths: &Paths,
        is_first: bool,
        records: &[Record],
    ) -> Result<(), Error> {
        let unlinked = if is_first { Some(BTreeMap::new()) } else { self.0.take() };
        let Some(mut unlinked) = unlinked else { return Ok(()) };
        for record in records {
            match record {
                Record::Unlink { dir, name } => {
                    if let Some(ino) = paths.lookup(*dir, name).await? {
                        unlinked.entry(ino).or_insert(paths.policy(ino).await?.labels());
                    }
                }
                Record::Remove { ino } => _ = unlinked.remove(ino),
                _ => {}
            }
        }
        self.0 = Some(unlinked).filter(|unlinked| unlinked.len() <= UNLINKED_MAX);
        Ok(())
    }

    /// Whether a file may have another redundancy or class than its path asks for, after the last page.
    pub(super) async fn need_review(&self, paths: &Paths) -> bool {
        let Some(unlinked) = &self.0 else { return true };
        for (ino, former) in unlinked {
            if !paths.policy(*ino).await.is_ok_and(|policy| policy.labels() == *former) {
                return true;
            }
        }
        false
    }
}
