//! How a gateway finds and authenticates to a standalone `holdfast up --shared`.
//!
//! The data directory has a CA of its own in `gateways/`, and the loopback address of the metadata service. Whoever can read
//! that directory can issue a certificate, and could read the disks and the metadata anyway.

use std::fs::{self, DirBuilder, File};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use identity::{Authority, Credentials, Name, Role};
use tokio::sync::watch;
use uuid::Uuid;

const ADDRESS: &str = "address";

/// The lifetime of the certificates, which nothing renews.
const VALID: Duration = Duration::from_secs(20 * 365 * 86_400);

/// How often the address is read again. It changes with each start of the engine.
const ADDRESS_CHECK: Duration = Duration::from_millis(200);

/// The directory `gateways/` of a data directory.
pub struct LocalAccess(PathBuf);

impl LocalAccess {
    /// That of the data directory `data`.
    pub fn of(data: &Path) -> LocalAccess {
        LocalAccess(data.join("gateways"))
    }

    /// Creates the CA, unless this cluster has one.
    pub fn prepare(&self, cluster: Uuid) -> anyhow::Result<()> {
        if Authority::load(&self.0).is_ok_and(|authority| authority.cluster() == cluster) {
            return Ok(());
        }
        if self.0.exists() {
            fs::remove_dir_all(&self.0)?;
        }
        DirBuilder::new().mode(0o700).create(&self.0)?;
        Ok(Authority::new(cluster)?.save(&self.0)?)
    }

    /// The certificate of a process, which is issued at its first start.
    pub fn credentials(&self, role: Role, node: &str) -> anyhow::Result<Arc<Credentials>> {
        // Replicas of one gateway may start at once.
        let lock = File::open(&self.0)?;
        lock.lock()?;
        let dir = self.0.join(format!("{role}-{node}"));
        if let Ok(credentials) = Credentials::load(&dir) {
            return Ok(credentials);
        }
        let authority = Authority::load(&self.0)?;
        fs::create_dir_all(&dir)?;
        authority
            .issue(&Name { cluster: authority.cluster(), role, node: node.to_owned() }, VALID)?
            .save(&dir)?;
        Ok(Credentials::load(&dir)?)
    }

    /// Tells gateways where the metadata service listens.
    pub fn publish(&self, at: SocketAddr) -> anyhow::Result<()> {
        Ok(identity::replace_file(&self.0, ADDRESS, &at.to_string(), 0o600)?)
    }

    /// Tells gateways that it does not.
    pub fn withdraw(&self) {
        // As a rule there is no such file.
        let _ = fs::remove_file(self.0.join(ADDRESS));
    }

    /// Follows the published address. Requires a tokio runtime.
    pub(crate) fn addresses(&self) -> anyhow::Result<watch::Receiver<Vec<SocketAddr>>> {
        let path = self.0.join(ADDRESS);
        let read = move || anyhow::Ok(vec![fs::read_to_string(&path)?.parse::<SocketAddr>()?]);
        let data = self.0.parent().unwrap_or(&self.0).display();
        let first = read().with_context(|| {
            format!("{data} is not open to gateways; run `holdfast up` there with --shared, as this user, or add --join for a cluster")
        })?;
        let (tell, addresses) = watch::channel(first);
        tokio::spawn(async move {
            while !tell.is_closed() {
                tokio::time::sleep(ADDRESS_CHECK).await;
                if let Some(new) = read().ok().filter(|new| *new != *tell.borrow()) {
                    tell.send_replace(new);
                }
            }
        });
        Ok(addresses)
    }
}
