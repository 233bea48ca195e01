//! Keeps operations that wait for a lease holder from using up the server's memory and a session's slots.
//!
//! - The memory for a large result is reserved just before its operation, when the file can be read.
//! - A request in the upper half of a session's slots does not wait for a recall. It starts the recall and returns DELAY, which
//!   frees the slot for other files. Clients use the lowest free slot, so this happens only while half of the slots are busy.
//!
//! The client repeats the whole COMPOUND after DELAY, so only the first operation that does any work can return it.

use gateway::{InodeUse, MemoryPermit, Volume, WritePermit};
use nfs4_state::{Channel, StateId};
use onc_rpc::SMALL;

use crate::v4::failure::Result;
use crate::v4::ops::Op;
use crate::v4::request::{Node, Request};
use crate::v4::wire::{Wire, component};

/// The size of the cookie, the verifier and the size of the names in the arguments of READDIR.
const READDIR_PREFIX: usize = 20;

impl<'a> Request<'a> {
    /// Prepares the next operation. `reply_len` is the size of the results so far. The permits must be kept while the operation runs.
    ///
    /// Invalid arguments are left to the operation to report.
    pub(crate) async fn prepare(
        &mut self,
        op: Op,
        reply_len: usize,
    ) -> Result<(Option<WritePermit<'a>>, MemoryPermit<'a>)> {
        let is_first = !self.has_done_work;
        self.has_done_work |= !matches!(op, Op::PutFh | Op::PutPubFh | Op::PutRootFh | Op::SaveFh);
        let (mut permit, size) = (None, self.data_size(op).unwrap_or(0));
        let mut memory = MemoryPermit::default();
        if let Ok(Node::Inode(volume, ino)) = self.current.node() {
            if is_first && op == Op::Write {
                memory = volume.memory_for_write(size.min(self.call.size()))?;
            }
            if is_first && self.must_not_wait {
                volume.check_no_wait(self.uses(op, volume).unwrap_or_default()).await?;
            } else if is_first && op == Op::Write {
                permit = volume.admit_write(ino, size.min(self.call.size())).await?;
            } else if matches!(op, Op::Read | Op::ReadDir | Op::ReadLink) {
                volume.wait_until_readable(ino).await;
            }
            if is_first && op != Op::Write && size > SMALL {
                memory = volume.memory_for_result(size.min(Channel::MAX.reply as usize)).await;
            }
        }
        let result_size = if op == Op::Write { 0 } else { size };
        if reply_len + result_size > SMALL {
            // Memory can be reserved only once.
            let all = Channel::MAX.reply as usize;
            let bytes = if self.is_last { all.min(reply_len + result_size + 2 * SMALL) } else { all };
            self.call.reserve_reply(bytes).await;
        }
        Ok((permit, memory))
    }

    /// The size of the data of a WRITE, or the largest variable part of another operation's result.
    fn data_size(&self, op: Op) -> Result<usize> {
        let mut args = self.args.clone();
        match op {
            Op::Read => _ = (StateId::decode(&mut args)?, args.u64()?),
            Op::Write => _ = (StateId::decode(&mut args)?, args.u64()?, args.u32()?),
            Op::ReadDir => _ = args.fixed::<READDIR_PREFIX>()?,
            Op::ReadLink => return Ok(namespace::limits::SYMLINK_MAX),
            Op::TestStateId => return Ok(args.u32()? as usize * onc_rpc::xdr::UNIT),
            _ => return Ok(0),
        }
        Ok(args.u32()? as usize)
    }

    /// The inodes of `volume` for which an operation may have to wait. Operations that release state never wait here.
    fn uses(&self, op: Op, volume: &Volume) -> Result<Vec<InodeUse>> {
        let (mut args, ino) = (self.args.clone(), self.current.file()?.1.ino);
        let (read, change) = (|| InodeUse::read(ino), || InodeUse::change(ino));
        let saved = self.saved.file().ok().filter(|(_, file)| file.volume == volume.id());
        let saved = saved.map(|(_, file)| InodeUse::change(file.ino));
        Ok(match (op, saved) {
            (Op::Access | Op::GetAttr | Op::Verify | Op::NVerify | Op::LookupP | Op::LayoutGet, _)
            | (Op::ReadDir | Op::ReadLink, _) => vec![read()],
            (Op::Lock | Op::LockT, _) => vec![read(), InodeUse::read(namespace::lock_lease(ino))],
            (Op::Read | Op::Commit, _) => vec![read(), InodeUse::content(ino)],
            (Op::Write | Op::SetAttr | Op::Create, _) => vec![change()],
            (Op::Lookup, _) => vec![read(), read().of_entry(component(&mut args)?)],
            (Op::Remove, _) => vec![change(), change().of_entry(component(&mut args)?)],
            (Op::Open, _) => self.uses_of_open(ino)?,
            (Op::Link, Some(source)) => vec![change(), source],
            (Op::Rename, Some(from)) => {
                let (old_name, new_name) = (component(&mut args)?, component(&mut args)?);
                vec![from.clone(), change(), from.of_entry(old_name), change().of_entry(new_name)]
            }
            _ => Vec::new(),
        })
    }
}
