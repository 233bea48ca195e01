//! Removes file capabilities when a file's data changes.
//!
//! Linux removes capabilities whoever the writer is, but lets a privileged writer keep set-ID bits. The
//! kernel leaves both to the server for direct I/O, and does not notice capabilities that another mount has
//! set. The `kill_priv` flag of a command removes both at once. A store to a mapping removes neither.

use namespace::{Attr, Command, Query, SetAttr};
use types::{Errno, Ino};

use crate::caller::CHECKED;
use crate::node::{Node, without_set_id};
use crate::op::{Ctx, WriteFlags};
use crate::overlay::CAPABILITY;
use crate::vfs::Vfs;
use crate::write::kills_priv;

impl Vfs {
    /// The `kill_priv` flag for a command that changes the data of a file with this mode. If the file keeps set-ID bits, the flag
    /// cannot be used, and its capabilities are removed here.
    pub(super) async fn kill_priv_flag(
        &self,
        ino: Ino,
        mode: u32,
        clears_set_id: bool,
    ) -> Result<bool, Errno> {
        if clears_set_id || without_set_id(mode) == mode {
            return Ok(true);
        }
        self.remove_capability(ino).await.map(|()| false)
    }

    /// The `kill_priv` flag for fallocate(2) and copy_file_range(2), on any kind of mount.
    pub(crate) async fn command_kills_priv(&self, ctx: Ctx, attr: &Attr) -> Result<bool, Errno> {
        match self.is_shared() {
            true => self.kill_priv_flag(attr.ino, attr.mode, kills_priv(ctx, attr)).await,
            false => Ok(kills_priv(ctx, attr)),
        }
    }

    /// Whether a change of attributes needs the `kill_priv` flag although the kernel has not asked for it.
    pub(crate) async fn truncate_kills_priv(&self, node: &Node, set: &SetAttr) -> Result<bool, Errno> {
        if !self.is_shared() || set.size.is_none() {
            return Ok(false);
        }
        // The flag applies to the new mode, if there is one.
        let mode = set.mode.unwrap_or(self.known_attr(node).await?.mode);
        self.kill_priv_flag(node.ino, mode, false).await
    }

    /// The `kill_priv` flag for a buffered write. It is set only if needed, because it makes the next
    /// chmod(2) wait for a flush.
    pub(super) async fn buffered_write_kills_priv(
        &self,
        node: &Node,
        attr: &Attr,
        flags: WriteFlags,
    ) -> Result<bool, Errno> {
        if flags.write_back {
            return Ok(false);
        }
        self.ensure_no_capability(node).await?;
        Ok(flags.kill_priv && without_set_id(attr.mode) != attr.mode)
    }

    /// Removes the capabilities of a file that only this mount can change at the moment.
    pub(crate) async fn ensure_no_capability(&self, node: &Node) -> Result<(), Errno> {
        if !node.state().leased.has_no_capability {
            let _no_setxattr = node.size.read().await;
            let query =
                Query::GetXattr { volume: self.volume.id(), ino: node.ino, name: CAPABILITY.to_vec() };
            match self.volume.ask(query).await {
                Ok(_) => self.remove_capability(node.ino).await?,
                Err(Errno::ENODATA) => {}
                Err(error) => return Err(error),
            }
            node.state().leased.has_no_capability = true;
        }
        Ok(())
    }

    async fn remove_capability(&self, ino: Ino) -> Result<(), Errno> {
        let node = self.node(ino);
        // Removing the attribute changes the ctime.
        let _changing = node.change();
        match self.volume.call(Command::RemoveXattr { ino, name: CAPABILITY.to_vec(), cred: CHECKED }).await {
            Ok(_) | Err(Errno::ENODATA) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
