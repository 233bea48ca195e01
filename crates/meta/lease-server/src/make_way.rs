//! Recalls ahead of an operation, for a client that must not wait while it holds a command slot or a gateway's memory.

use std::sync::Arc;

use leases::{Access, Request};
use meta_client::CallError;
use namespace::{Answer, InodeUse, LeaseResponse, Query};
use types::{Ino, SessionId};

use crate::volume::Volume;

impl Volume {
    /// Recalls the leases that conflict with each use, in turn. This is only a hint: the operation itself still goes
    /// through admission.
    pub(crate) async fn make_way(
        self: &Arc<Self>,
        session: SessionId,
        uses: Vec<InodeUse>,
        waits: bool,
    ) -> Result<LeaseResponse, CallError> {
        for inode_use in uses {
            let is_of_content = inode_use.is_of_content();
            let Some(access) = self.resolve(inode_use).await? else { continue };
            let passes_blocked = access.1 != Access::Change || self.is_overdue(access.0);
            let request = Request {
                session: Some(session),
                inodes: vec![access],
                passes_blocked,
                contents: Vec::from_iter((is_of_content || access.1 == Access::Change).then_some(access.0)),
                ..Request::default()
            };
            if waits {
                self.admit(request).await?;
            } else if !self.is_admitted_at_once(request) {
                return Ok(LeaseResponse::Busy);
            }
        }
        Ok(LeaseResponse::Done)
    }

    /// `None` for a name that does not exist.
    async fn resolve(&self, inode_use: InodeUse) -> Result<Option<(Ino, Access)>, CallError> {
        let is_of_content = inode_use.is_of_content();
        let InodeUse { ino, name, changes } = inode_use;
        if name.is_empty() || is_of_content {
            return Ok(Some((ino, if changes { Access::Change } else { Access::Read })));
        }
        Ok(match self.common.service.read(Query::Lookup { volume: self.id, parent: ino, name }).await? {
            Answer::Attr(attr) => Some((attr.ino, if changes { Access::Unlink } else { Access::Read })),
            _ => None,
        })
    }
}
