//! versitygw, an S3 server that keeps objects as files.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use tooling::go_tools::Module;

use super::{ACCESS_KEY, SECRET_KEY};
use crate::harness::child::OwnedChild;
use crate::harness::net::free_addresses;
use crate::harness::wait::until;

/// A running server on loopback. It is killed when this is dropped.
pub struct Versitygw {
    /// Where it listens.
    pub address: SocketAddr,
    /// A line for each request.
    requests: PathBuf,
    child: OwnedChild,
}

impl Versitygw {
    /// Builds it if necessary, and serves each directory in `objects` as a bucket.
    pub fn start(objects: &Path) -> anyhow::Result<Versitygw> {
        let mut command = Command::new(Module::Versitygw.build()?.join("versitygw"));
        let [address] = free_addresses()?;
        command.args(["--quiet", "--keep-alive", "--access", ACCESS_KEY, "--secret", SECRET_KEY]);
        command.args(["--port", &address.to_string()]);
        let requests = objects.with_file_name("requests.log");
        command.arg("--access-log").arg(&requests).arg("posix").arg(objects);
        let child = OwnedChild::spawn_logged(&mut command, &objects.with_file_name("versitygw.log"))?;
        let mut server = Versitygw { address, requests, child };
        until(Duration::from_secs(30), "versitygw ready", || {
            ensure!(server.child.try_wait()?.is_none(), "versitygw ended");
            Ok(TcpStream::connect(address).is_ok())
        })?;
        Ok(server)
    }

    /// The number of requests so far.
    pub fn requests(&self) -> anyhow::Result<usize> {
        Ok(std::fs::read_to_string(&self.requests)?.lines().count())
    }
}
