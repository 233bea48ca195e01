//! The images of the operators, with the names and paths that their manifests expect.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use tooling::go_tools::Module;
use tooling::image::Image;
use tooling::{conda, shell, tree};

use crate::kubernetes::lab::Lab;

/// The programs of PostgreSQL that CloudNativePG and the check run.
const POSTGRES_PROGRAMS: [&str; 8] =
    ["initdb", "pg_basebackup", "pg_controldata", "pg_ctl", "pg_isready", "pg_rewind", "postgres", "psql"];

/// The modules that `initdb` and a standby load.
const POSTGRES_MODULES: [&str; 3] = ["dict_snowball.so", "libpqwalreceiver.so", "plpgsql.so"];

/// CloudNativePG runs PostgreSQL as user 26, which `initdb` looks up.
const POSTGRES_USER: &str = "postgres:x:26:26::/tmp:/bin/sh\n";

/// Imports the images of CloudNativePG and of this machine's PostgreSQL. Returns the name of the second.
pub fn cnpg(lab: &Lab, version: &str) -> anyhow::Result<String> {
    let manager = Module::Cnpg.build()?.join("manager");
    let name = format!("ghcr.io/cloudnative-pg/cloudnative-pg:{version}");
    import(lab, Image { name: &name, programs: vec![&manager], ..Image::default() }, |root| {
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        fs::create_dir(root.join("operator"))?;
        symlink("/bin/manager", root.join(format!("operator/manager_{architecture}")))?;
        symlink("/bin/manager", root.join("manager"))
    })?;

    let versions = fs::read_dir("/usr/lib/postgresql").context("look for PostgreSQL")?;
    let major = versions.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok()).max();
    let major = major.context("/usr/lib/postgresql is empty")?;
    let home = PathBuf::from(format!("/usr/lib/postgresql/{major}"));
    let mut files = Vec::from(POSTGRES_PROGRAMS.map(|program| home.join("bin").join(program)));
    files.extend(POSTGRES_MODULES.map(|module| home.join("lib").join(module)));
    let name = format!("holdfast.test/postgresql:{major}");
    import(lab, Image { name: &name, files, shell: true, ..Image::default() }, |root| {
        let mut copy = Command::new("cp");
        copy.args(["--recursive", "--dereference", "--parents", "/usr/share/zoneinfo/UTC"]);
        shell::read(copy.arg(format!("/usr/share/postgresql/{major}")).arg(root))
            .map_err(std::io::Error::other)?;
        fs::create_dir(root.join("etc"))?;
        fs::write(root.join("etc/passwd"), POSTGRES_USER)?;
        fs::create_dir(root.join("bin"))?;
        POSTGRES_PROGRAMS
            .iter()
            .try_for_each(|program| symlink(home.join("bin").join(program), root.join("bin").join(program)))
    })?;
    Ok(name)
}

/// Imports the images of Velero and its plugin, whose programs are in `tools`.
pub fn velero(lab: &Lab, tools: &Path) -> anyhow::Result<()> {
    let name_of = |program: &str| {
        let version = Module::Velero.version_of(&format!("github.com/vmware-tanzu/{program}"));
        version.map(|version| format!("docker.io/velero/{program}:{version}"))
    };
    let (name, server) = (name_of("velero")?, tools.join("velero"));
    import(lab, Image { name: &name, programs: vec![&server], ..Image::default() }, |root| {
        symlink("/bin/velero", root.join("velero"))
    })?;

    let (name, plugin) = (name_of("velero-plugin-for-aws")?, tools.join("velero-plugin-for-aws"));
    let script = tree::root().join("e2e/src/kubernetes/checks/neighbors/copy-plugin.sh");
    let (programs, entrypoint) = (vec![plugin.as_path(), &script], Some("/bin/copy-plugin.sh"));
    import(lab, Image { name: &name, programs, entrypoint, shell: true, ..Image::default() }, |_| Ok(()))
}

/// Imports the images of the Prometheus Operator, of its sidecar and of Prometheus.
pub fn prometheus(lab: &Lab, version: &str) -> anyhow::Result<()> {
    let (tools, server) = (Module::PrometheusOperator.build()?, conda::prometheus()?);
    let of_operator = |image: &str| format!("quay.io/prometheus-operator/{image}:{version}");
    for (name, file) in [
        (of_operator("prometheus-operator"), tools.join("operator")),
        (of_operator("prometheus-config-reloader"), tools.join("prometheus-config-reloader")),
        (format!("quay.io/prometheus/prometheus:v{}", conda::PROMETHEUS), server),
    ] {
        let entrypoint = format!("/bin/{}", file.file_name().context("a program has a name")?.display());
        let image =
            Image { name: &name, programs: vec![&file], entrypoint: Some(&entrypoint), ..Image::default() };
        import(lab, image, |_| Ok(()))?;
    }
    Ok(())
}

/// Puts an image on all nodes. `add` creates further files and links of the image below the directory that it gets.
fn import(lab: &Lab, image: Image<'_>, add: impl FnOnce(&Path) -> std::io::Result<()>) -> anyhow::Result<()> {
    let (overlay, archive) = (lab.images().join("overlay"), lab.images().join("neighbor.tar"));
    if overlay.exists() {
        fs::remove_dir_all(&overlay).context("remove the files of the last image")?;
    }
    fs::create_dir(&overlay)
        .and_then(|()| add(&overlay))
        .with_context(|| format!("collect the files of {}", image.name))?;
    Image { overlay: Some(&overlay), ..image }.write(&archive)?;
    lab.import(&archive)?;
    fs::remove_file(&archive).context("remove the image archive")
}
