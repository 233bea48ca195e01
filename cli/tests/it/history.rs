//! Metadata that starts in an empty directory leaves the disks and the mounts of its cluster alone.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use extents::Extents;
use meta_client::Session;
use namespace::{Command, Cred, Query, Reply};
use serde_json::Value;

use crate::servers::{Server, call, holdfast, member, run};

fn metadata(dir: &Path, data: &str, at: &str) -> anyhow::Result<(Server, String)> {
    Server::start_at(dir, &format!("metadata serve --allow-volatile --data {data} --certs metadata"), at)
}

fn agent(dir: &Path, node: &str, metadata: &str) -> anyhow::Result<Server> {
    run(dir, &format!("cert create {node} --ca ca --role agent --node {node}"))?;
    let flags = format!("--data {node}-data --certs {node} --metadata {metadata} --capacity 256MiB");
    Ok(Server::start(dir, &format!("agent --allow-volatile {flags}"))?.0)
}

/// Waits for a status that `is` as wanted.
async fn status(dir: &Path, data: &str, is: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
    loop {
        // The command fails unless the process is ready.
        let output = holdfast(dir, &format!("status --json --data {data}")).output()?;
        let status = serde_json::from_slice(&output.stdout)?;
        if is(&status) {
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn count(status: &Value, code: &str) -> usize {
    status["problems"].as_array().into_iter().flatten().filter(|problem| problem["code"] == code).count()
}

fn disks(status: &Value) -> usize {
    status["disks"].as_array().map_or(0, Vec::len)
}

async fn check(dir: &Path) -> anyhow::Result<()> {
    run(dir, "cert create-ca ca")?;
    for role in ["metadata", "operator"] {
        run(dir, &format!("cert create {role} --ca ca --role {role} --node {role}-node"))?;
    }
    let (real, at) = metadata(dir, "real", "127.0.0.1:0")?;
    let _used = agent(dir, "used", &at)?;
    let mount = member(dir, "operator", &at).await?;
    let (name, cred, node) = (b"v".to_vec(), Cred { uid: 0, gid: 0 }, mount.node());
    let create = Command::CreateVolume { name, limit: 1 << 30, hash_key: [7; 16], mode: 0o755, cred };
    let Reply::Volume(volume) = call(&mount, create).await? else { bail!("no volume") };
    call(&mount, Command::RegisterNode { node, incarnation: 1 }).await?;
    let session = Session::open(mount.service(), volume, node, 1).await?;
    let extents = Extents::new(volume, session.info().session, 1, mount.placement().await?, Some(1));
    let row = extents.seal(&[1; 5_000]).await?;
    status(dir, "used-data", |status| status["disks"][0]["fragments"] == 1).await?;
    drop(real);

    let service = mount.service();
    let waiting = tokio::spawn(async move { service.read(Query::Volumes).await });
    let (empty, _) = metadata(dir, "empty", &at)?;
    let refusing = status(dir, "used-data", |status| count(status, "disk-unused") == 1).await?;
    ensure!(refusing.to_string().contains("holdfast metadata restore"), "no way out: {refusing}");
    let _blank = agent(dir, "blank", &at)?;
    let refused = status(dir, "empty", |status| count(status, "disk-refused") == 2).await?;
    ensure!(disks(&refused) == 0, "{refused}");
    drop(empty);

    let _real = metadata(dir, "real", &at)?;
    ensure!(waiting.await??.into_volumes()?.len() == 1, "the empty metadata has answered a mount");
    status(dir, "real", |status| disks(status) == 2 && count(status, "disk-refused") == 0).await?;
    ensure!(extents.read(&row, 0..100).await? == [1; 100]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_in_an_empty_directory_gets_no_disk_and_answers_no_mount() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    tokio::time::timeout(Duration::from_secs(90), check(scratch.path()))
        .await
        .context("a status never came")?
}

#[test]
fn a_machine_without_its_data_directory_is_told_to_keep_its_disk() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    run(dir, "cert create-ca ca")?;
    run(dir, "cert create metadata --ca ca --role metadata --node metadata")?;
    let (_metadata, at) = metadata(dir, "metadata-data", "127.0.0.1:0")?;
    drop(agent(dir, "old", &at)?);
    std::fs::create_dir(dir.join("mount"))?;
    let up = holdfast(
        dir,
        "up --allow-volatile --data new --disk old-data/disks/disk-0 --mount mount --unprotected-mount-point",
    )
    .output()?;
    let said = String::from_utf8(up.stderr)?;
    ensure!(said.contains("may have the last copy") && !said.contains("erase"), "{said}");
    Ok(())
}
