//! NFS-Ganesha with FSAL_VFS, which exports a mounted directory over NFS 3.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;

use crate::harness::child::OwnedChild;
use crate::harness::guest::Network;
use crate::harness::wait;

/// Ganesha needs a portmapper. Both keep their state in the private mount namespace.
const SCRIPT: &str =
    "mount -t tmpfs none /run; mount -t tmpfs none /var/lib/nfs; mkdir /run/rpcbind /run/ganesha
rpcbind
ganesha.nfsd -F -f ganesha.conf -L STDERR";

/// A running server. Dropping it kills it.
pub struct Ganesha {
    namespaces: OwnedChild,
    export: PathBuf,
}

impl Ganesha {
    /// Starts on the standard ports of the network, with its configuration and its log in `dir`.
    pub fn start(_network: &Network, dir: &Path, export: &Path) -> anyhow::Result<Ganesha> {
        let config = format!(
            "NFS_CORE_PARAM {{ Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; }}
             NFSV4 {{ Graceless = true; }}
             EXPORT {{ Export_Id = 1; Path = {export:?}; Protocols = 3; Access_Type = RW; Squash = None; SecType = sys; FSAL {{ Name = VFS; }} }}\n"
        );
        fs::write(dir.join("ganesha.conf"), config)?;
        let (log, mut unshare) = (dir.join("ganesha.log"), Command::new("unshare"));
        unshare.args(["--mount-proc", "--pid", "--kill-child", "sh", "-ec", SCRIPT]).current_dir(dir);
        let namespaces = OwnedChild::spawn(unshare.stdin(Stdio::null()).stderr(File::create(&log)?))?;
        let mut ganesha = Ganesha { namespaces, export: export.to_owned() };
        wait::until(Duration::from_secs(60), "saw Ganesha start", || {
            let log = fs::read_to_string(&log)?;
            ensure!(ganesha.namespaces.try_wait()?.is_none(), "Ganesha ended:\n{log}");
            Ok(log.contains("NFS SERVER INITIALIZED"))
        })?;
        Ok(ganesha)
    }

    /// How libnfs names a file in the export.
    pub fn url(&self, name: &str) -> String {
        format!("nfs://127.0.0.1{}/{name}", self.export.display())
    }
}
