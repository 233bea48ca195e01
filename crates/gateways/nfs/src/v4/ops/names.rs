//! CREATE, LINK, REMOVE and RENAME.

use gateway::{Errno, FileKind, NewKind};
use nfs4_state::Status;
use onc_rpc::xdr::Decoder;

use crate::Device;
use crate::v4::attrs::{Changes, KINDS};
use crate::v4::failure::{Result, ensure, fail};
use crate::v4::request::{Cursor, Node, Request};
use crate::v4::wire::{Put, UNLIMITED, component};

impl Request<'_> {
    pub(super) async fn create(&mut self) -> Result {
        let (kind, name) = (new_kind(&mut self.args)?, component(&mut self.args)?);
        let changes = Changes::decode(&mut self.args)?;
        let (volume, directory) = self.current.directory().await?;
        let attr = volume.make(&self.caller, directory.ino, name, kind, changes.set).await?;
        self.put_change(volume, &directory).await;
        self.out.put(&changes.which);
        self.current = Cursor::at(Node::Inode(volume, attr.ino));
        Ok(())
    }

    pub(super) async fn link(&mut self) -> Result {
        let name = component(&mut self.args)?;
        let (_, source) = self.saved.file()?;
        let (volume, directory) = self.current.directory().await?;
        ensure(source.volume == volume.id(), Status::XDev)?;
        ensure(volume.getattr(source.ino).await?.kind != FileKind::Directory, Status::IsDir)?;
        volume.link(&self.caller, source.ino, directory.ino, name).await?;
        self.put_change(volume, &directory).await;
        Ok(())
    }

    pub(super) async fn remove(&mut self) -> Result {
        let name = component(&mut self.args)?;
        let (volume, directory) = self.current.directory().await?;
        match volume.unlink(&self.caller, directory.ino, name).await {
            Err(Errno::EISDIR) => volume.rmdir(&self.caller, directory.ino, name).await,
            outcome => outcome,
        }?;
        self.put_change(volume, &directory).await;
        Ok(())
    }

    pub(super) async fn rename(&mut self) -> Result {
        let (old_name, new_name) = (component(&mut self.args)?, component(&mut self.args)?);
        let (volume, from) = self.saved.directory().await?;
        let (target_volume, to) = self.current.directory().await?;
        ensure(volume.id() == target_volume.id(), Status::XDev)?;
        volume.rename(&self.caller, (from.ino, old_name), (to.ino, new_name)).await?;
        self.put_change(volume, &from).await;
        self.put_change(volume, &to).await;
        Ok(())
    }
}

/// Reads `createtype4`.
fn new_kind(args: &mut Decoder<'_>) -> Result<NewKind> {
    let code = args.u32()?;
    Ok(match KINDS.iter().find(|(_, known)| *known == code).ok_or(Status::BadType)?.0 {
        FileKind::File => return fail(Status::BadType),
        FileKind::Directory => NewKind::Directory,
        FileKind::Symlink => NewKind::Symlink(link_target(args)?),
        FileKind::Fifo => NewKind::Fifo,
        FileKind::Socket => NewKind::Socket,
        FileKind::CharDevice => NewKind::CharDevice(device(args)?),
        FileKind::BlockDevice => NewKind::BlockDevice(device(args)?),
    })
}

fn link_target(args: &mut Decoder<'_>) -> Result<Vec<u8>> {
    let target = args.opaque(UNLIMITED)?;
    ensure(target.len() <= namespace::limits::SYMLINK_MAX, Status::NameTooLong)?;
    ensure(!target.is_empty() && !target.contains(&0), Status::Inval)?;
    Ok(target.to_vec())
}

fn device(args: &mut Decoder<'_>) -> Result<u32> {
    Ok(Device { major: args.u32()?, minor: args.u32()? }.to_rdev().ok_or(Status::Inval)?)
}
