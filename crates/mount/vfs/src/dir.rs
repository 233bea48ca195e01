//! readdir(3): the entries of a directory.

use namespace::{Answer, DirEntry, FileKind, Query};
use types::{Errno, Ino};

use crate::errno;
use crate::op::{Listed, Outcome, TimeToLive};
use crate::vfs::Vfs;

/// The readdir cookies of `.` and `..`. All other entries have higher cookies.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

/// The most entries in one reply, which bounds its memory.
const ENTRIES_MAX: u32 = 4096;

/// The directory in a volume's root where S3 gateways keep multipart uploads. Listings leave it out, so that backups and
/// recursive changes of pods do not reach it. It can still be looked up by name.
pub const UPLOADS_DIR: &str = ".holdfast-s3";

fn is_hidden(dir: Ino, entry: &DirEntry) -> bool {
    dir == Ino::ROOT && entry.kind == FileKind::Directory && entry.name == UPLOADS_DIR.as_bytes()
}

impl Vfs {
    pub(crate) async fn readdir(&self, ino: Ino, after: u64, max: u32, plus: bool) -> Result<Outcome, Errno> {
        let max = max.min(ENTRIES_MAX) as usize;
        let node = self.node(ino);
        let mut entries = Vec::new();
        let unknown = TimeToLive { entry: self.absent_ttl(), attr: self.absent_ttl() };
        let dot = |cookie, ino, name: &[u8]| Listed {
            entry: DirEntry { cookie, ino, kind: FileKind::Directory, name: name.to_vec(), attr: None },
            ttl: unknown,
        };
        if after < DOT && entries.len() < max {
            entries.push(dot(DOT, ino, b"."));
        }
        if after < DOT_DOT && entries.len() < max {
            let parent = match self.parent_of(ino).await {
                // The directory was removed while it is open.
                Err(Errno::ENOENT | Errno::ESTALE) if self.is_shared() || node.state().is_nameless() => ino,
                parent => parent?,
            };
            entries.push(dot(DOT_DOT, parent, b".."));
        }
        if entries.len() < max {
            let wanted = max - entries.len();
            let query = Query::ReadDir {
                volume: self.volume.id(),
                ino,
                after: after.max(DOT_DOT),
                // A short listing means the end of the directory, so ask for one more entry to make up for
                // the hidden one.
                max: wanted as u32 + u32::from(ino == Ino::ROOT),
                attrs: plus,
            };
            let asked = self.table.asked();
            let named = match self.volume.ask(query).await? {
                Answer::Entries(named) => named,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            for mut entry in named.into_iter().filter(|entry| !is_hidden(ino, entry)).take(wanted) {
                let mut ttl = unknown;
                if let Some(attr) = entry.attr {
                    let node = self.refer(asked, attr).await;
                    let (shown, shown_ttl) = self.show(&node, attr);
                    (entry.attr, ttl) = (Some(shown), shown_ttl);
                }
                entries.push(Listed { entry, ttl });
            }
        }
        Ok(Outcome::Entries(entries))
    }
}
