//! The kubectl plugin, and its manifest for krew: <https://krew.sigs.k8s.io/docs/developer-guide/plugin-manifest/>.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use tooling::image::{self, VERSION};
use tooling::shell;

use super::binary;
use crate::dist;

/// The name of the program.
pub const PROGRAM: &str = "kubectl-holdfast";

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

/// Where a program runs.
struct Platform {
    os: &'static str,
    /// As krew names it.
    architecture: &'static str,
    /// As `uname -m` prints it there.
    machine: &'static str,
}

impl Platform {
    /// Reads `e_machine` of an ELF file, or `cputype` of a Mach-O file.
    fn of(program: &Path) -> anyhow::Result<Platform> {
        let mut header = [0; 20];
        File::open(program)?.read_exact(&mut header)?;
        let (os, architecture, machine) = match header {
            [0x7f, b'E', b'L', b'F', .., 62, 0] => ("linux", "amd64", "x86_64"),
            [0x7f, b'E', b'L', b'F', .., 183, 0] => ("linux", "arm64", "aarch64"),
            [0xcf, 0xfa, 0xed, 0xfe, 7, 0, 0, 1, ..] => ("darwin", "amd64", "x86_64"),
            [0xcf, 0xfa, 0xed, 0xfe, 12, 0, 0, 1, ..] => ("darwin", "arm64", "arm64"),
            _ => bail!("it is not a program for Linux or macOS on amd64 or arm64"),
        };
        Ok(Platform { os, architecture, machine })
    }
}

/// Writes an archive for each program, and the manifest if there is any. `url` is the directory from which users download them.
pub fn write(
    output: &Path,
    programs: &[PathBuf],
    documents: &Path,
    url: &str,
    work: &Path,
) -> anyhow::Result<()> {
    if programs.is_empty() {
        return Ok(());
    }
    let mut manifest = MANIFEST.replace("{version}", VERSION);
    for program in programs {
        let entry = write_archive(output, program, documents, url, work);
        manifest += &entry.with_context(|| format!("cannot release {}", program.display()))?;
    }
    // The index of krew requires the plugin's name as the file's name.
    fs::write(output.join("holdfast.yaml"), manifest).context("write the krew manifest")
}

/// Returns the archive's entry in the manifest.
fn write_archive(
    output: &Path,
    program: &Path,
    documents: &Path,
    url: &str,
    work: &Path,
) -> anyhow::Result<String> {
    let Platform { os, architecture, machine } = Platform::of(program)?;
    let name = format!("{PROGRAM}-{VERSION}-{machine}-{os}");
    ensure!(
        !output.join(format!("{name}.tar.gz")).exists(),
        "another plugin is for {os} on {architecture} too"
    );
    let root = work.join(&name);
    shell::read(Command::new("cp").arg("--recursive").arg(documents).arg(&root))?;
    let copy = root.join(PROGRAM);
    if os == "linux" {
        binary::check(&fs::canonicalize(program)?)?;
        image::strip(program, &copy)?;
    } else {
        // Its build strips it, and signs the result.
        fs::copy(program, &copy)?;
    }
    fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
    let sum = shell::read(Command::new("sha256sum").arg(dist::pack(work, &name, output)?))?;
    let lines = [
        "    - selector:".to_owned(),
        format!("        matchLabels: {{os: {os}, arch: {architecture}}}"),
        format!("      uri: {url}/{name}.tar.gz"),
        format!("      sha256: \"{}\"", sum.split(' ').next().unwrap_or_default()),
        format!("      files: [{{from: \"{name}/*\", to: .}}]"),
        format!("      bin: {PROGRAM}\n"),
    ];
    Ok(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::process::Command;

    use tooling::shell;

    use super::{VERSION, write};

    #[test]
    fn each_platform_gets_one_archive() {
        let [given, documents, work, output] = [(); 4].map(|()| tempfile::tempdir().expect("a folder"));
        let for_mac = |cpu: u8| {
            let file = given.path().join(cpu.to_string());
            fs::write(&file, [&[0xcf, 0xfa, 0xed, 0xfe, cpu, 0, 0, 1][..], &[0; 24]].concat())
                .expect("written");
            file
        };
        let release = |programs: &[PathBuf]| {
            write(output.path(), programs, documents.path(), "https://a.test", work.path())
        };
        release(&[for_mac(7), for_mac(12)]).expect("archives");
        let manifest = fs::read_to_string(output.path().join("holdfast.yaml")).expect("a manifest");
        for (architecture, machine) in [("amd64", "x86_64"), ("arm64", "arm64")] {
            let name = format!("kubectl-holdfast-{VERSION}-{machine}-darwin");
            let entry =
                format!("{{os: darwin, arch: {architecture}}}\n      uri: https://a.test/{name}.tar.gz");
            assert!(manifest.contains(&entry), "{manifest}");
            let list = shell::read(
                Command::new("tar").arg("-tvzf").arg(output.path().join(format!("{name}.tar.gz"))),
            )
            .expect("a list");
            assert!(
                list.lines()
                    .any(|line| line.starts_with("-rwxr-xr-x") && line.ends_with("/kubectl-holdfast")),
                "{list}"
            );
        }
        for refused in [for_mac(12), for_mac(99), "/bin/true".into()] {
            assert!(release(&[refused]).is_err());
        }
    }
}
