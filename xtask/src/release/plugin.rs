//! The kubectl plugin, and its manifest for krew: <https://krew.sigs.k8s.io/docs/developer-guide/plugin-manifest/>.
//!
//! The plugin has archives of its own, because krew refuses the symbolic link in the full ones.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use tooling::image::VERSION;
use tooling::shell;

use super::binary::Binary;
use crate::dist;

/// The manifest without its platforms.
const MANIFEST: &str = "\
apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: holdfast
spec:
  version: v{version}
  shortDescription: Administer Holdfast storage
  description: |
    Shows the health of a Holdfast cluster, and manages its volumes, snapshots, backups and disks.
  platforms:
";

/// Writes an archive for each binary, and the manifest. `url` is the directory from which users download them.
pub fn write(
    output: &Path,
    binaries: &[Binary],
    documents: &Path,
    url: &str,
    work: &Path,
) -> anyhow::Result<()> {
    let mut manifest = MANIFEST.replace("{version}", VERSION);
    for binary in binaries {
        let name = format!("kubectl-{}", dist::name(binary.architecture.triplet()));
        let root = work.join(&name);
        shell::read(Command::new("cp").arg("--recursive").arg(documents).arg(&root))?;
        fs::hard_link(&binary.stripped, root.join("kubectl-holdfast")).context("link the plugin")?;
        let archive = dist::pack(work, &name, output)?;
        let sum = shell::read(Command::new("sha256sum").arg(archive))?;
        let lines = [
            "    - selector:".to_owned(),
            format!("        matchLabels: {{os: linux, arch: {}}}", binary.architecture.name()),
            format!("      uri: {url}/{name}.tar.gz"),
            format!("      sha256: \"{}\"", sum.split(' ').next().unwrap_or_default()),
            format!("      files: [{{from: \"{name}/*\", to: .}}]"),
            "      bin: kubectl-holdfast\n".to_owned(),
        ];
        manifest.push_str(&lines.join("\n"));
    }
    // The index of krew requires the plugin's name as the file's name.
    fs::write(output.join("holdfast.yaml"), manifest).context("write the krew manifest")
}
