//! A client certificate gives access only to the fragments of volumes that its node has open.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use extents::{Extents, ReadExtentError, SealError};
use meta_client::Session;
use namespace::{Command, Cred, ExtentRow, Reply};
use store::PutError;
use types::{SessionId, VolumeId};

use crate::servers::{Server, call, member, run};

/// Waits until the agent refuses both a read of `row` and a write.
async fn is_refused(extents: &Extents, row: &ExtentRow) -> anyhow::Result<()> {
    // An agent that still serves the client may answer that the fragment is gone: it is garbage once its session has ended.
    while !matches!(extents.read(row, 0..100).await, Err(ReadExtentError::Io { .. })) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let sealed = extents.seal(&[2; 5_000]).await;
    ensure!(matches!(sealed, Err(SealError::Put { source: PutError::Denied, .. })), "{sealed:?}");
    Ok(())
}

async fn check(dir: &Path, metadata: &str) -> anyhow::Result<()> {
    let (operator, client) =
        (member(dir, "operator", metadata).await?, member(dir, "client", metadata).await?);
    let (name, cred) = (b"v".to_vec(), Cred { uid: 0, gid: 0 });
    let create = Command::CreateVolume { name, limit: 1 << 30, hash_key: [7; 16], mode: 0o755, cred };
    let Reply::Volume(volume) = call(&operator, create).await? else { bail!("no volume") };
    let stored = Extents::new(volume, SessionId(1), 1, operator.placement().await?, Some(1));
    let row = stored.seal(&[1; 5_000]).await?;
    let extents = Extents::new(volume, SessionId(1), 100, client.placement().await?, Some(1));
    is_refused(&extents, &row).await.context("before the volume is opened")?;
    let unknown = Extents::new(VolumeId(u32::MAX), SessionId(1), 1, client.placement().await?, Some(1));
    ensure!(unknown.seal(&[1; 5_000]).await.is_err(), "a volume that does not exist was written");

    let node = client.node();
    for incarnation in [1, 2] {
        call(&client, Command::RegisterNode { node, incarnation }).await?;
        let session = Session::open(client.service(), volume, node, incarnation).await?.info().session;
        let extents = Extents::new(volume, session, 200, client.placement().await?, Some(1));
        let row = extents.seal(&[3; 5_000]).await?;
        ensure!(extents.read(&row, 0..100).await? == [3; 100]);
        if incarnation == 1 {
            run(dir, &format!("session evict --data metadata-data --yes v/{}", session.0))?;
        } else {
            call(&client, Command::RegisterNode { node, incarnation: 3 }).await?;
        }
        is_refused(&extents, &row).await.with_context(|| format!("after session {session} has ended"))?;
    }
    let status: serde_json::Value = serde_json::from_str(&run(dir, "status --data agent-data --json")?)?;
    ensure!(status["refused"]["no-session"] == 7, "{}", status["refused"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_refuse_a_client_before_it_opens_a_volume_and_after_it_is_fenced() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    run(dir, "cert create-ca ca")?;
    for role in ["metadata", "agent", "operator", "client"] {
        run(dir, &format!("cert create {role} --ca ca --role {role} --node {role}-node"))?;
    }
    let (_metadata, at) =
        Server::start(dir, "metadata serve --allow-volatile --data metadata-data --certs metadata")?;
    let _agent = Server::start(
        dir,
        &format!("agent --allow-volatile --data agent-data --certs agent --metadata {at} --capacity 256MiB"),
    )?;
    tokio::time::timeout(Duration::from_secs(60), check(dir, &at))
        .await
        .context("an agent still serves the client")?
}
