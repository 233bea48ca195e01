//! Registration of a node with the metadata service.

use anyhow::Context;
use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};
use types::Errno;

use crate::data_dir::DataDir;

const WHAT: &str = "cannot register this node";

/// Lets a new data directory skip the incarnations of an earlier one of this node. To the metadata, the last of those would be
/// a repeated registration, and its sessions would stay open for as long as the node runs.
pub async fn skip_used_incarnations(dir: &mut DataDir, service: &dyn MetaService) -> anyhow::Result<()> {
    if dir.identity().starts > 0 {
        return Ok(());
    }
    let (node, mut incarnation) = (dir.identity().node, 0);
    loop {
        let command = Command::RegisterNode { node, incarnation };
        match service.call(Envelope { slot: None, command }).await.context(WHAT)? {
            Reply::Done => break,
            Reply::Failed(Errno::ESTALE) if incarnation < u64::MAX / 4 => incarnation = incarnation * 2 + 1,
            other => return Err(other.unexpected("the registration")).context(WHAT),
        }
    }
    if incarnation > 0 {
        dir.update(|identity| identity.starts = incarnation)?;
    }
    Ok(())
}

/// Registers a new incarnation of this node, which closes the sessions of earlier ones.
pub async fn register(dir: &mut DataDir, service: &dyn MetaService) -> anyhow::Result<()> {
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
