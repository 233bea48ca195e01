//! Servers keep other users out of directories and disk files that existed before them.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::ensure;

use crate::servers::{Server, run};

#[test]
fn every_start_leaves_the_metadata_and_the_disks_to_their_owner() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    run(dir, "cert create-ca ca")?;
    for role in ["metadata", "agent"] {
        run(dir, &format!("cert create {role}-certs --ca ca --role {role} --node {role}"))?;
        fs::create_dir(dir.join(role))?;
    }
    File::create(dir.join("disk"))?;
    let paths = ["metadata", "metadata/meta", "agent", "disk"].map(|name| dir.join(name));
    // Before the second start, they have the modes that release 0.4 has left.
    for _ in 0..2 {
        for path in paths.iter().filter(|path| path.exists()) {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        let (_metadata, at) =
            Server::start(dir, "metadata serve --allow-volatile --data metadata --certs metadata-certs")?;
        let agent = "agent --allow-volatile --data agent --certs agent-certs --disk disk --capacity 256MiB";
        let _agent = Server::start(dir, &format!("{agent} --metadata {at}"))?;
        for path in &paths {
            ensure!(fs::metadata(path)?.permissions().mode() & 0o777 == 0o700, "others can read {path:?}");
        }
    }
    Ok(())
}
