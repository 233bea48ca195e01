//! READ, WRITE, COMMIT and READLINK.

use gateway::{File, FileKind};
use nfs4_state::{Mode, StateId, Status};
use onc_rpc::PAYLOAD_MAX;

use crate::v4::failure::{Result, ensure};
use crate::v4::request::{Request, ensure_regular};
use crate::v4::wire::{Put, UNLIMITED, Wire};

/// The size of the result of READ without its data, with the most padding.
const READ_OVERHEAD: usize = 12;

impl Request<'_> {
    /// The open file that a stateid names. Without one, the caller's permissions decide.
    pub(super) async fn opened(&self, id: StateId, mode: Mode) -> Result<Option<File>> {
        let (volume, file) = self.current.file()?;
        let opened = self.state().check_io(self.client()?, file, id, mode)?;
        if opened.is_none() {
            ensure_regular(&volume.getattr(file.ino).await?)?;
        }
        Ok(opened)
    }

    pub(super) async fn read(&mut self) -> Result {
        let (id, offset, count) = (self.state_id()?, self.args.u64()?, self.args.u32()?);
        let count = count.min(self.room.saturating_sub(READ_OVERHEAD).clamp(1, PAYLOAD_MAX) as u32);
        let (volume, file) = self.current.file()?;
        let data = match self.opened(id, Mode::READ).await? {
            Some(opened) => opened.read(offset, count).await,
            None => volume.read(&self.caller, file.ino, offset, count).await,
        }?;
        self.out.bool(data.eof).attach(data.bytes);
        Ok(())
    }

    pub(super) async fn write(&mut self) -> Result {
        let (id, offset, stability) = (self.state_id()?, self.args.u64()?, Wire::decode(&mut self.args)?);
        let data = self.args.opaque(UNLIMITED)?;
        let data = &data[..data.len().min(PAYLOAD_MAX)];
        let (volume, file) = self.current.file()?;
        let verifier = volume.write_verifier();
        match self.opened(id, Mode::WRITE).await? {
            Some(opened) => opened.write(offset, data.to_vec(), stability).await,
            None => volume.write(&self.caller, file.ino, offset, data.to_vec(), stability).await,
        }?;
        self.out.length(data.len()).put(&stability).fixed(&verifier);
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result {
        let _range = (self.args.u64()?, self.args.u32()?);
        let (volume, file) = self.current.file()?;
        ensure_regular(&volume.commit(file.ino).await?)?;
        self.out.fixed(&volume.write_verifier());
        Ok(())
    }

    pub(super) async fn read_link(&mut self) -> Result {
        let (volume, ino) = self.current.inode(Status::WrongType)?;
        ensure(volume.getattr(ino).await?.kind == FileKind::Symlink, Status::WrongType)?;
        self.out.opaque(&volume.readlink(ino).await?);
        Ok(())
    }
}
