//! MinIO, an S3 server that many users run.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;

use super::{ACCESS_KEY, SECRET_KEY};
use crate::harness::child::OwnedChild;
use crate::harness::wait::until;

/// A running server on loopback. It is killed when this is dropped.
pub(super) struct Minio {
    pub(super) address: SocketAddr,
    child: OwnedChild,
}

impl Minio {
    /// Installs it if necessary, and serves each directory in `objects` as a bucket.
    pub(super) fn start(objects: &Path) -> anyhow::Result<Minio> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let log = File::create(objects.with_file_name("minio.log"))?;
        let child = OwnedChild::spawn(
            Command::new(tooling::conda::minio()?)
                .args(["server", "--quiet", "--address", &address.to_string(), "--certs-dir"])
                .args([&objects.with_file_name("certs"), objects])
                .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
                .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log),
        )?;
        let mut server = Minio { address, child };
        until(Duration::from_secs(90), "MinIO ready", || {
            ensure!(server.child.try_wait()?.is_none(), "MinIO ended");
            Ok(is_ready(address).unwrap_or(false))
        })?;
        Ok(server)
    }
}

fn is_ready(address: SocketAddr) -> std::io::Result<bool> {
    let (mut server, mut answer) = (TcpStream::connect(address)?, String::new());
    write!(server, "GET /minio/health/cluster HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    server.read_to_string(&mut answer)?;
    Ok(answer.starts_with("HTTP/1.1 200"))
}
