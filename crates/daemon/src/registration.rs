//! Registration of a node with the metadata service.

use anyhow::{Context, bail};
use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};
use types::Errno;

use crate::data_dir::DataDir;

/// Registers a new incarnation of this node, which closes the sessions of earlier ones.
pub async fn register(dir: &mut DataDir, service: &dyn MetaService) -> anyhow::Result<()> {
    const WHAT: &str = "cannot register this node";
    loop {
        // Below this the incarnation is used, so it must never be used again.
        dir.update(|identity| identity.starts += 1)?;
        let (node, incarnation) = (dir.identity().node, dir.identity().starts);
        let command = Command::RegisterNode { node, incarnation };
        match service.call(Envelope { slot: None, command }).await.context(WHAT)? {
            Reply::Done => return Ok(()),
            // A cluster knows the node from a data directory that is gone, and has counted further.
            Reply::Failed(Errno::ESTALE) if incarnation < u64::MAX / 4 => {
                dir.update(|identity| identity.starts *= 2)?;
            }
            other => bail!("{WHAT}: unexpected response from the metadata service: {other:?}"),
        }
    }
}
