//! A client with one mounted volume.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use super::cluster::Cluster;
use crate::harness::loopback::{Daemon, certs};
use crate::harness::served;

/// Dropping it kills the client and removes the mount.
pub struct Client {
    pub daemon: Daemon,
    /// It contains the data directory and the mount.
    pub dir: PathBuf,
    pub mount: PathBuf,
}

impl Client {
    /// Mounts a volume, with further `flags` of `holdfast up`.
    pub fn mount(cluster: &Cluster, volume: &str, flags: &[&str]) -> anyhow::Result<Client> {
        let dir = cluster.dir.join(volume);
        let (data, mount) = (dir.join("data").display().to_string(), dir.join("mnt"));
        std::fs::create_dir_all(&mount)?;
        let mut own = cluster.flags();
        own.push(certs(&cluster.launcher, &cluster.dir, "client", volume)?);
        own.push(format!("--mount={volume}={}", mount.display()));
        let args =
            [&["up", "--data", &data], &Vec::from_iter(own.iter().map(String::as_str))[..], flags].concat();
        let daemon = Daemon::start_from(cluster.launcher.command(None), &cluster.dir, &args)?;
        Ok(Client { daemon, dir, mount })
    }

    /// Writes a file and syncs it.
    pub fn write(&self, name: &str, bytes: usize) -> anyhow::Result<()> {
        let mut file = File::create(self.mount.join(name))?;
        file.write_all(&random::content(0, bytes))?;
        Ok(file.sync_all()?)
    }

    pub fn unmount(mut self) -> anyhow::Result<()> {
        self.daemon.stop()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // The suite clears its directory again at its end, and reports what fails then.
        let _ = served::clear_all(&self.dir);
    }
}
