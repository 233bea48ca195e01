//! Operations that set or return the current file handle.

use gateway::Ino;
use nfs4_state::Status;

use crate::v4::failure::{Result, fail};
use crate::v4::request::{Cursor, Node, ROOT_HANDLE, Request};
use crate::v4::wire;

/// `NFS4_FHSIZE`.
const HANDLE_MAX: usize = 128;

impl Request<'_> {
    pub(super) fn put_root(&mut self) -> Result {
        self.current = Cursor::at(Node::Root);
        Ok(())
    }

    pub(super) fn put_handle(&mut self) -> Result {
        let handle = self.args.opaque(HANDLE_MAX)?;
        if handle == ROOT_HANDLE {
            return self.put_root();
        }
        let (volume, ino) = self.server.exports.resolve(handle)?;
        self.current = Cursor::at(Node::Inode(volume, ino));
        Ok(())
    }

    pub(super) fn get_handle(&mut self) -> Result {
        self.current.node()?.put_handle(&mut self.out);
        Ok(())
    }

    pub(super) fn save_handle(&mut self) -> Result {
        self.current.node()?;
        self.saved = self.current;
        Ok(())
    }

    pub(super) fn restore_handle(&mut self) -> Result {
        self.saved.node()?;
        self.current = self.saved;
        Ok(())
    }

    pub(super) async fn lookup(&mut self) -> Result {
        let name = wire::component(&mut self.args)?;
        self.enter(name).await
    }

    pub(super) async fn lookup_parent(&mut self) -> Result {
        match self.current.node()? {
            Node::Root => fail(Status::NoEnt),
            Node::Inode(_, Ino::ROOT) => self.put_root(),
            Node::Inode(..) => self.enter(b"..").await,
        }
    }

    /// Moves to an entry of the current directory.
    pub(super) async fn enter(&mut self, name: &[u8]) -> Result {
        self.current = Cursor::at(match self.current.node()? {
            Node::Root => {
                let volume = str::from_utf8(name).ok().and_then(|name| self.server.gateway().volume(name));
                Node::Inode(volume.ok_or(Status::NoEnt)?, Ino::ROOT)
            }
            Node::Inode(..) => {
                let (volume, directory) = self.current.directory().await?;
                Node::Inode(volume, volume.lookup(&self.caller, directory.ino, name).await?.ino)
            }
        });
        Ok(())
    }

    pub(super) async fn security_info(&mut self) -> Result {
        self.lookup().await?;
        self.put_flavors()
    }

    pub(super) async fn security_info_no_name(&mut self) -> Result {
        let is_for_parent = self.args.bool()?;
        if is_for_parent {
            self.lookup_parent().await?;
        }
        self.put_flavors()
    }

    /// Consumes the current file handle (RFC 8881, section 2.6.3.1.1.8).
    fn put_flavors(&mut self) -> Result {
        std::mem::take(&mut self.current).node()?;
        self.out.u32s(&[onc_rpc::AUTH_SYS]);
        Ok(())
    }
}
