//! The files of a volume, as plain data.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use namespace::{Answer, FileKind, Query};
use types::{BLOCK, ExtentId, Ino, VolumeId};

use crate::disks::Page;
use crate::service::Service;

/// For each extent that a file reads, the extent that has its bytes.
pub(crate) type Holders = BTreeMap<ExtentId, ExtentId>;

/// Everything that has a name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tree {
    pub(crate) names: BTreeMap<(Ino, Vec<u8>), Ino>,
    pub(crate) inodes: BTreeMap<Ino, Inode>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Inode {
    pub(crate) is_directory: bool,
    /// The size of a file, in blocks.
    pub(crate) len: u64,
    /// The content of each block with data.
    pub(crate) blocks: BTreeMap<u64, Page>,
    pub(crate) xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Tree {
    pub(crate) fn empty() -> Tree {
        Tree {
            names: BTreeMap::new(),
            inodes: [(Ino::ROOT, Inode { is_directory: true, ..Inode::default() })].into(),
        }
    }

    /// Removes a name, and its inode if that has no other.
    pub(crate) fn unlink(&mut self, name: &(Ino, Vec<u8>)) {
        if let Some(ino) =
            self.names.remove(name).filter(|ino| !self.names.values().any(|other| other == ino))
        {
            self.inodes.remove(&ino);
        }
    }

    /// Reads a volume through the queries of a mount. The fragments of all its data must exist.
    pub(crate) fn read(service: &Service, volume: VolumeId, holders: &mut Holders) -> anyhow::Result<Tree> {
        let (mut tree, mut pending) = (Tree::default(), vec![(Ino::ROOT, FileKind::Directory)]);
        while let Some((ino, kind)) = pending.pop() {
            let mut inode = Inode { is_directory: kind == FileKind::Directory, ..Inode::default() };
            let Answer::Names(names) = service.ask(Query::ListXattr { volume, ino })? else {
                bail!("inode {ino} is missing")
            };
            for name in names {
                let Answer::Bytes(value) =
                    service.ask(Query::GetXattr { volume, ino, name: name.clone() })?
                else {
                    bail!("no xattr")
                };
                inode.xattrs.insert(name, value);
            }
            let mut after = inode.is_directory.then_some(0);
            while let Some(cookie) = after {
                let listing =
                    service.ask(Query::ReadDir { volume, ino, after: cookie, max: 5, attrs: true })?;
                let Answer::Entries(entries) = listing else { bail!("directory {ino}: {listing:?}") };
                after = entries.last().map(|entry| entry.cookie);
                for entry in entries {
                    let found =
                        service.ask(Query::Lookup { volume, parent: ino, name: entry.name.clone() })?;
                    ensure!(
                        Some(&found) == entry.attr.map(Answer::Attr).as_ref(),
                        "a lookup of {entry:?} gives {found:?}"
                    );
                    pending.push((entry.ino, entry.kind));
                    tree.names.insert((ino, entry.name), entry.ino);
                }
            }
            if !inode.is_directory {
                read_blocks(service, volume, ino, &mut inode, holders)?;
            }
            tree.inodes.insert(ino, inode);
        }
        Ok(tree)
    }
}

fn read_blocks(
    service: &Service,
    volume: VolumeId,
    ino: Ino,
    inode: &mut Inode,
    holders: &mut Holders,
) -> anyhow::Result<()> {
    // In two parts, because the second one begins with a backward scan.
    for (start, end) in [(0, 3 * BLOCK), (3 * BLOCK, u64::MAX)] {
        let (segments, attr) = match service.ask(Query::Map { volume, ino, start, end, max: u32::MAX })? {
            Answer::Map { segments, attr, .. } => (segments, attr),
            Answer::Inline { attr, .. } => (Vec::new(), attr),
            other => bail!("the map of {ino}: {other:?}"),
        };
        inode.len = attr.size / BLOCK;
        for segment in segments {
            let Some((extent, offset)) = segment.data else { continue };
            holders.insert(extent.id, extent.holder().id);
            let blocks = (segment.start / BLOCK..)
                .zip(u64::from(offset) / BLOCK..)
                .take((segment.len / BLOCK) as usize);
            for (at, page) in blocks.filter(|(at, _)| (start..end).contains(&(at * BLOCK))) {
                inode.blocks.insert(at, service.disks.read_through(&extent, page)?);
            }
        }
    }
    Ok(())
}
