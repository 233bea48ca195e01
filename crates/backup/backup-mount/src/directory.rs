//! An open directory. It holds one batch of entries, and the offset of an entry is its position in the listing.
//!
//! Damage hides as little as possible. A name whose inode is lost is listed, and only its use fails. If names are lost, all others
//! are listed, and the listing then fails instead of ending.

use std::sync::Arc;

use backup_format::{Entry, Error, Keys, Scan};
use fuser::{FileAttr, FileType, INodeNo};
use types::Ino;

use crate::error::RequestError;
use crate::folders::Folder;
use crate::tree::{Node, Tree};
use crate::volume::Volume;

/// How many names get their attributes at once.
const BATCH: usize = 512;

/// An entry of a directory.
pub(crate) struct Item {
    pub(crate) name: Vec<u8>,
    pub(crate) attributes: FileAttr,
    /// If not, the attributes are invented, and the kernel must not cache them.
    pub(crate) is_known: bool,
}

pub(crate) struct OpenDirectory {
    number: u64,
    /// The offset of the first entry of the batch.
    first: u64,
    batch: Vec<Item>,
    /// For a folder, how many of its children are listed.
    listed: usize,
    /// For a directory of a volume, the remaining names, and those that were read for a batch that then failed.
    scan: Option<Scan>,
    names: Vec<(Vec<u8>, Ino)>,
    damage: Option<Error>,
}

impl OpenDirectory {
    pub(crate) fn new(tree: &Tree, number: u64) -> OpenDirectory {
        // The index does not have the parent of a directory. The kernel resolves `..` itself.
        let attributes = tree.invented(number, FileType::Directory, 0);
        let batch = [".", ".."].map(|name| Item { name: name.into(), attributes, is_known: false }).into();
        OpenDirectory { number, first: 0, batch, listed: 0, scan: None, names: Vec::new(), damage: None }
    }

    /// Some entries from this offset on; none at the end. They are from one batch, because the kernel may ask for any of them again.
    pub(crate) async fn read(&mut self, tree: &Tree, offset: u64) -> Result<&[Item], RequestError> {
        if offset < self.first {
            *self = OpenDirectory::new(tree, self.number);
        }
        while offset - self.first >= self.batch.len() as u64 {
            let next = match tree.node(self.number)? {
                Node::Folder(folder) => self.next_children(tree, &folder).await?,
                Node::Link(_) => return Err(RequestError::WrongType),
                Node::Inode(volume, dir) => self.next_names(tree, &volume, dir).await?,
            };
            if next.is_empty() {
                return match &self.damage {
                    Some(error) => Err(error.clone().into()),
                    None => Ok(&[]),
                };
            }
            self.first += std::mem::replace(&mut self.batch, next).len() as u64;
        }
        Ok(&self.batch[(offset - self.first) as usize..])
    }

    async fn next_children(&mut self, tree: &Tree, folder: &Folder) -> Result<Vec<Item>, RequestError> {
        let mut items = Vec::new();
        for (name, &number) in tree.children(folder).await?.iter().skip(self.listed).take(BATCH) {
            let found = match tree.attributes(number).await {
                Err(RequestError::Backup(error)) if error.is_damage() => Err(error),
                other => Ok(other?),
            };
            items.push(item(tree, name.clone().into_bytes(), number, found, FileType::Directory));
        }
        self.listed += items.len();
        Ok(items)
    }

    async fn next_names(&mut self, tree: &Tree, volume: &Arc<Volume>, dir: Ino) -> Result<Vec<Item>, Error> {
        let scan = self.scan.get_or_insert_with(|| volume.index.scan(vec![Keys::names(dir)]));
        while self.names.len() < BATCH {
            match scan.next().await {
                Ok(Some(Entry::Name { name, ino, .. })) => self.names.push((name, ino)),
                Ok(_) => break,
                Err(error) if error.is_damage() => self.damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        let inodes: Vec<Ino> = self.names.iter().map(|(_, ino)| *ino).collect();
        let (found, mut items) = (volume.attributes(&inodes).await?, Vec::new());
        for ((name, ino), found) in self.names.drain(..).zip(found) {
            items.push(item(tree, name, tree.number(volume, ino), found, FileType::RegularFile));
        }
        Ok(items)
    }
}

/// `guess` is the type to list if the attributes are lost.
fn item(tree: &Tree, name: Vec<u8>, number: u64, found: Result<FileAttr, Error>, guess: FileType) -> Item {
    match found {
        Ok(found) => Item { name, attributes: FileAttr { ino: INodeNo(number), ..found }, is_known: true },
        Err(error) => {
            tree.warn(number, &error.into());
            Item { name, attributes: tree.invented(number, guess, 0), is_known: false }
        }
    }
}
