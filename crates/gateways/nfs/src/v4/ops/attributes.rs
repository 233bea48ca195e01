//! ACCESS, GETATTR, SETATTR, VERIFY and NVERIFY.

use gateway::{Access, FileKind, SetAttr, SetTime};
use nfs4_state::{Mode, Status};

use crate::v4::attrs::{Attribute, Bitmap, Changes, Subject};
use crate::v4::failure::{Result, ensure};
use crate::v4::request::{Node, Request};
use crate::v4::wire::{Put, UNLIMITED, Wire};

const READ: u32 = 0x01;
const LOOKUP: u32 = 0x02;
const MODIFY: u32 = 0x04;
const EXTEND: u32 = 0x08;
const DELETE: u32 = 0x10;
const EXECUTE: u32 = 0x20;

impl<'a> Request<'a> {
    pub(super) async fn access(&mut self) -> Result {
        let asked = self.args.u32()?;
        let (granted, kind) = match self.current.node()? {
            Node::Root => (Access::READ | Access::EXECUTE, FileKind::Directory),
            Node::Inode(volume, ino) => {
                volume.access(&self.caller, ino).await.map(|(access, attr)| (access, attr.kind))?
            }
        };
        let needs = if kind == FileKind::Directory {
            [
                (READ, Access::READ),
                (LOOKUP, Access::EXECUTE),
                (MODIFY | EXTEND | DELETE, Access::WRITE | Access::EXECUTE),
            ]
        } else {
            [(READ, Access::READ), (EXECUTE, Access::EXECUTE), (MODIFY | EXTEND, Access::WRITE)]
        };
        let supported: u32 = needs.iter().map(|(bits, _)| bits).sum();
        let allowed: u32 =
            needs.iter().filter(|(_, need)| granted.contains(*need)).map(|(bits, _)| bits).sum();
        self.out.u32(asked & supported).u32(asked & allowed);
        Ok(())
    }

    /// Reads a bitmap of attributes to return.
    pub(super) fn wanted(&mut self) -> Result<Bitmap> {
        let wanted = Bitmap::decode(&mut self.args)?;
        ensure(!wanted.overlaps(Bitmap::WRITE_ONLY), Status::Inval)?;
        Ok(wanted)
    }

    async fn subject(&self, wanted: Bitmap) -> Result<Subject<'a>> {
        let node = self.current.node()?;
        Subject::new(self.server.options, node, node.attr(self.server.gateway()).await?, wanted).await
    }

    pub(super) async fn get_attr(&mut self) -> Result {
        let wanted = self.wanted()?;
        self.subject(wanted).await?.encode(&mut self.out);
        Ok(())
    }

    pub(super) async fn verify(&mut self, expects_same: bool) -> Result {
        let (wanted, values) = (self.wanted()?, self.args.opaque(UNLIMITED)?);
        ensure(wanted.is_within(Bitmap::SUPPORTED), Status::AttrNotSupp)?;
        ensure(!wanted.has(Attribute::RdattrError), Status::Inval)?;
        let is_same = self.subject(wanted).await?.values().to_vec() == values;
        ensure(is_same == expects_same, if is_same { Status::Same } else { Status::NotSame })
    }

    pub(super) async fn set_attr(&mut self) -> Result {
        let (id, Changes { which, set }) = (self.state_id()?, Changes::decode(&mut self.args)?);
        let (volume, ino) = self.current.inode(Status::RoFs)?;
        let opened = if set.size.is_some() { self.opened(id, Mode::WRITE).await? } else { None };
        let rest = SetAttr { size: None, mtime: set.mtime.filter(|time| *time != SetTime::Now), ..set };
        match opened.zip(set.size) {
            // As with ftruncate(2), the open permits this, whatever the mode has become since.
            Some((file, size)) if rest == SetAttr::default() => file.truncate(size).await,
            _ => volume.setattr(&self.caller, ino, set).await,
        }?;
        self.out.put(&which);
        Ok(())
    }
}
