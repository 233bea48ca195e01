//! Registration of a node with the metadata service.

use anyhow::Context;
use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};
use types::Errno;

use crate::data_dir::DataDir;

/// Registers a new incarnation of this node, which closes the sessions of earlier ones.
pub async fn register(dir: &mut DataDir, service: &dyn MetaService) -> anyhow::Result<()> {
    const WHAT: &str = "cannot register this node";
    loop {
        // Persist the incarnation before using it, so that it is never reused.
        dir.update(|identity| identity.starts += 1)?;
        let (node, incarnation) = (dir.identity().node, dir.identity().starts);
        let command = Command::RegisterNode { node, incarnation };
        match service.call(Envelope { slot: None, command }).await.context(WHAT)? {
            Reply::Done => return Ok(()),
            // The cluster has seen a higher incarnation, from an earlier data directory of this node.
            Reply::Failed(Errno::ESTALE) if incarnation < u64::MAX / 4 => {
                dir.update(|identity| identity.starts *= 2)?;
            }
            other => return Err(other.unexpected("the registration")).context(WHAT),
        }
    }
}
