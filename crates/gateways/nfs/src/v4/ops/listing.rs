//! READDIR. Cookies stay valid across changes and restarts, so the cookie verifier is always zero.

use gateway::{Attr, DirEntry, FileKind, Ino};
use nfs4_state::Status;
use onc_rpc::xdr::{Encoder, UNIT};

use crate::v4::attrs::{Attribute, Bitmap, Subject};
use crate::v4::failure::{Result, ensure};
use crate::v4::request::{Node, Request};

/// The cookie of "..". Version 4 lists neither "." nor "..".
const LAST_RESERVED_COOKIE: u64 = 2;

/// The attributes that a directory entry provides without its inode.
const OF_ENTRY: Bitmap =
    Bitmap::of(&[Attribute::Type, Attribute::RdattrError, Attribute::FileId, Attribute::MountedOnFileId]);

/// The usual size of an encoded entry, without and with the attributes of its inode.
const PLAIN_ENTRY: usize = 48;
const FULL_ENTRY: usize = 192;

const ENTRIES_MAX: usize = 1024;

/// The size of the end of the list and of the flag `eof`.
const TRAILER: usize = 2 * UNIT;

/// Entries with their files, and whether they are the last.
type Page<'a> = (Vec<(Node<'a>, DirEntry)>, bool);

impl<'a> Request<'a> {
    pub(super) async fn read_dir(&mut self) -> Result {
        let (cookie, _verifier, _names_size) = (self.args.u64()?, self.args.u64()?, self.args.u32()?);
        let (size, wanted) = (self.room.min(self.args.u32()? as usize), self.wanted()?);
        ensure(cookie == 0 || cookie > LAST_RESERVED_COOKIE, Status::BadCookie)?;
        let (entries, mut eof) = self.page(cookie.max(LAST_RESERVED_COOKIE), size, wanted).await?;
        self.out.u64(0);
        ensure(self.out.len() + TRAILER <= size, Status::TooSmall)?;
        for (index, (node, entry)) in entries.into_iter().enumerate() {
            let encoded = self.encode_entry(node, entry, wanted).await?;
            if self.out.len() + encoded.len() + TRAILER > size {
                ensure(index > 0, Status::TooSmall)?;
                eof = false;
                break;
            }
            self.out.append(encoded);
        }
        self.out.bool(false).bool(eof);
        Ok(())
    }

    /// About as many entries as fit in `size` bytes.
    async fn page(&self, after: u64, size: usize, wanted: Bitmap) -> Result<Page<'a>> {
        let Node::Inode(volume, ino) = self.current.node()? else { return self.volumes(after).await };
        let needs_inodes = !wanted.is_within(OF_ENTRY);
        let count = (size / if needs_inodes { FULL_ENTRY } else { PLAIN_ENTRY }).clamp(1, ENTRIES_MAX);
        let listing = volume.readdir(&self.caller, ino, after, count as u32, needs_inodes).await?;
        Ok((
            listing.entries.into_iter().map(|entry| (Node::Inode(volume, entry.ino), entry)).collect(),
            listing.eof,
        ))
    }

    async fn volumes(&self, after: u64) -> Result<Page<'a>> {
        let mut entries = Vec::new();
        for (volume, cookie) in self.server.gateway().volumes().iter().zip(LAST_RESERVED_COOKIE + 1..) {
            if cookie > after {
                let (ino, name, attr) =
                    (Ino::ROOT, volume.name().into(), Some(volume.getattr(Ino::ROOT).await?));
                entries.push((
                    Node::Inode(volume, ino),
                    DirEntry { cookie, ino, kind: FileKind::Directory, name, attr },
                ));
            }
        }
        Ok((entries, true))
    }

    async fn encode_entry(&self, node: Node<'a>, entry: DirEntry, wanted: Bitmap) -> Result<Encoder> {
        // A caller who may not search the directory learns no more than readdir(3) reveals.
        let wanted = if entry.attr.is_some() { wanted } else { wanted.intersection(OF_ENTRY) };
        let attr = entry.attr.unwrap_or(Attr::blank(entry.ino, entry.kind));
        let mut out = Encoder::new();
        out.bool(true).u64(entry.cookie).opaque(&entry.name);
        Subject::new(self.server.options, node, attr, wanted).await?.encode(&mut out);
        Ok(out)
    }
}
