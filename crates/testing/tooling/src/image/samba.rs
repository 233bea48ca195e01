//! The files that the image of SMB gateways takes from this machine's Debian packages.

use std::path::PathBuf;

use anyhow::ensure;

/// The server.
pub const SMBD: &str = "/usr/sbin/smbd";

/// What Samba needs at its own path: the daemons that list shares and name users, its modules, and nss_wrapper.
/// Also their licenses.
pub fn files() -> anyhow::Result<Vec<PathBuf>> {
    let daemons = ["samba-dcerpcd", "rpcd_classic", "rpcd_lsad", "rpcd_winreg"];
    let mut files = daemons.map(|name| PathBuf::from("/usr/libexec/samba").join(name)).to_vec();
    let libraries = PathBuf::from(format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    files.push(libraries.join("libnss_wrapper.so"));
    files.extend(
        ["catia", "fruit", "streams_xattr"].map(|name| libraries.join(format!("samba/vfs/{name}.so"))),
    );
    files.extend(
        ["samba", "libnss-wrapper"].map(|package| format!("/usr/share/doc/{package}/copyright").into()),
    );
    for file in &files {
        ensure!(
            file.exists(),
            "{} is missing: run `apt-get install samba samba-vfs-modules libnss-wrapper`",
            file.display()
        );
    }
    Ok(files)
}
