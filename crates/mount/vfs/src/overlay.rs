//! Set-ID bits and capabilities below overlayfs, whose requests look like those of other system calls.
//!
//! A *copy-up* gives a new file the extended attributes of the old one, then its size, its mode and its owner. The kernel flags
//! these changes like truncate(2) and chown(2), but they must clear nothing. The requests before them show the difference: those
//! system calls first ask for the file's capabilities, in order to remove them (`notify_change` in fs/attr.c), and a copy-up does not.
//!
//! Conversely, overlayfs writes and truncates with the credentials of whoever mounted it, so the kernel does not flag the changes of
//! an unprivileged caller.

use namespace::SetAttr;
use types::{Errno, Ino};

use crate::node::{Node, without_set_id};
use crate::op::Ctx;
use crate::vfs::Vfs;

/// The extended attribute with a file's capabilities.
pub(crate) const CAPABILITY: &[u8] = b"security.capability";

/// The last request that concerned a file's privileges, with its thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Step {
    /// This engine has seen none.
    #[default]
    Unknown,
    SetCapability(u32),
    RemovedCapability(u32),
    SetMode(u32),
    /// A query for the capabilities, or another change of attributes.
    Other,
}

impl Step {
    pub(crate) fn of_change(ctx: Ctx, set: &SetAttr) -> Step {
        let is_chmod = set.mode.is_some() && *set == SetAttr { mode: set.mode, ..SetAttr::default() };
        if is_chmod { Step::SetMode(ctx.pid) } else { Step::Other }
    }
}

impl Vfs {
    /// Notes that the kernel has asked for a file's capabilities.
    pub fn note_capability_query(&self, ino: Ino) {
        if let Some(node) = self.table.find(ino) {
            let step = &mut node.state().last_step;
            // Overlayfs asks once more after it has removed them.
            if !matches!(step, Step::RemovedCapability(_)) {
                *step = Step::Other;
            }
        }
    }

    /// Whether a change of attributes is part of a copy-up.
    pub(crate) async fn is_of_copy_up(&self, ctx: Ctx, node: &Node, set: &SetAttr) -> Result<bool, Errno> {
        let only = SetAttr::default();
        let previous = match *set {
            SetAttr { size: size @ Some(_), .. } if *set == SetAttr { size, ..only } => {
                Step::SetCapability(ctx.pid)
            }
            SetAttr { uid: uid @ Some(_), gid: gid @ Some(_), .. }
                if *set == SetAttr { uid, gid, ..only } =>
            {
                Step::SetMode(ctx.pid)
            }
            _ => return Ok(false),
        };
        let (step, is_nameless) = {
            let state = node.state();
            (state.last_step, state.is_nameless())
        };
        // After a failover, the previous request is not known. A copy gets its name only when it is complete.
        let may_follow_failover = step == Step::Unknown && self.resumed;
        if step != previous && !may_follow_failover || self.kernel().is_none() {
            return Ok(false);
        }
        let attr = self.known_attr(node).await?;
        let is_named = !is_nameless && attr.nlink > 0;
        Ok(!(may_follow_failover && is_named) && set.size.is_none_or(|size| size >= attr.size))
    }

    /// Whether a truncation that the kernel has not flagged must clear set-ID bits all the same.
    pub(crate) async fn is_unflagged_truncation(
        &self,
        ctx: Ctx,
        node: &Node,
        set: &SetAttr,
    ) -> Result<bool, Errno> {
        if set.size.is_none() || set.mode.is_some() || self.kernel().is_none() {
            return Ok(false);
        }
        // The kernel has just checked the caller's permission against these attributes.
        let cached = node.state().attr();
        let mode = match cached {
            Some(attr) => attr.mode,
            None => self.known_attr(node).await?.mode,
        };
        Ok(without_set_id(mode) != mode && ctx.process_keeps_set_id() == Some(false))
    }

    /// Whether the empty SETATTR before a write must clear set-ID bits. A privileged writer sends one only for capabilities.
    /// So does an overlay with `metacopy=on`, when it copies the data up during anybody's open(2).
    pub(crate) async fn is_before_unprivileged_write(&self, ctx: Ctx, node: &Node) -> bool {
        let has_removed_capability = || node.state().last_step == Step::RemovedCapability(ctx.pid);
        self.kernel().is_some()
            && !ctx.process_keeps_set_id().unwrap_or_else(has_removed_capability)
            && ctx.is_in_open(&*self.volume.clock).await != Some(true)
    }
}
