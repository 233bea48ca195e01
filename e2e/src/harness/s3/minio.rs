//! MinIO, an S3 server that many users run.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;

use super::{ACCESS_KEY, SECRET_KEY};
use crate::harness::child::OwnedChild;
use crate::harness::wait::until;
use crate::harness::{http, net};

/// A running server on loopback. It is killed when this is dropped.
pub(super) struct Minio {
    pub(super) address: SocketAddr,
    child: OwnedChild,
}

impl Minio {
    /// Installs it if necessary, and serves each directory in `objects` as a bucket.
    pub(super) fn start(objects: &Path) -> anyhow::Result<Minio> {
        let [address] = net::free_addresses()?;
        let child = OwnedChild::spawn_logged(
            Command::new(tooling::conda::minio()?)
                .args(["server", "--quiet", "--address", &address.to_string(), "--certs-dir"])
                .args([&objects.with_file_name("certs"), objects])
                .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
                .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]),
            &objects.with_file_name("minio.log"),
        )?;
        let mut server = Minio { address, child };
        until(Duration::from_secs(90), "MinIO ready", || {
            ensure!(server.child.try_wait()?.is_none(), "MinIO ended");
            Ok(is_ready(address).unwrap_or(false))
        })?;
        Ok(server)
    }
}

fn is_ready(address: SocketAddr) -> anyhow::Result<bool> {
    let host = format!("Host: {address}");
    Ok(http::send_with(http::connect(address)?, "GET /minio/health/cluster", &host, "")?.status == 200)
}
