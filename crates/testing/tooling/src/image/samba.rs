//! The files that the image of SMB gateways takes from Debian's packages.

use std::path::PathBuf;

use anyhow::ensure;

/// The packages.
pub const PACKAGES: [&str; 3] = ["samba", "samba-vfs-modules", "libnss-wrapper"];

/// The server.
pub const SMBD: &str = "/usr/sbin/smbd";

/// What Samba needs at its own path: the daemons that list shares and name users, its modules, and nss_wrapper.
/// Also their licenses.
pub fn paths(triplet: &str) -> Vec<PathBuf> {
    let daemons = ["samba-dcerpcd", "rpcd_classic", "rpcd_lsad", "rpcd_winreg"];
    let mut files = daemons.map(|name| PathBuf::from("/usr/libexec/samba").join(name)).to_vec();
    let libraries = PathBuf::from("/usr/lib").join(triplet);
    files.push(libraries.join("libnss_wrapper.so"));
    files.extend(
        ["catia", "fruit", "streams_xattr"].map(|name| libraries.join(format!("samba/vfs/{name}.so"))),
    );
    files.extend(
        ["samba", "libnss-wrapper"].map(|package| format!("/usr/share/doc/{package}/copyright").into()),
    );
    files
}

/// These files on this machine.
pub fn files() -> anyhow::Result<Vec<PathBuf>> {
    let files = paths(&format!("{}-linux-gnu", std::env::consts::ARCH));
    for file in &files {
        ensure!(file.exists(), "{} is missing: run `apt-get install {}`", file.display(), PACKAGES.join(" "));
    }
    Ok(files)
}
