//! The programs of the lab, built from Go modules and kept outside of the checkout.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};

use crate::tally::Missing;
use crate::turn::{self, Need};
use crate::{shell, tree};

/// A module below `e2e/tools`: each builds the programs that its go.mod names as tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Module {
    /// Kubernetes and etcd.
    Cluster,
    /// csi-provisioner and csi-resizer.
    Sidecars,
    /// csi-snapshotter and snapshot-controller.
    Snapshotter,
    /// The CSI conformance tests.
    CsiSanity,
    /// Helm.
    Helm,
    /// A benchmark client for etcd.
    EtcdPut,
    /// Kubernetes' own tests of storage drivers.
    ExternalStorage,
    /// An S3 server.
    Versitygw,
    /// CloudNativePG, from the module `operators`.
    Cnpg,
    /// The Prometheus Operator, from the module `operators`.
    PrometheusOperator,
    /// Velero and its plugin for S3.
    Velero,
}

impl Module {
    fn name(self) -> &'static str {
        match self {
            Module::Cluster => "cluster",
            Module::Sidecars => "sidecars",
            Module::Snapshotter => "snapshotter",
            Module::CsiSanity => "csi-sanity",
            Module::Helm => "helm",
            Module::EtcdPut => "etcd-put",
            Module::ExternalStorage => "external-storage",
            Module::Versitygw => "versitygw",
            Module::Cnpg => "cnpg",
            Module::PrometheusOperator => "prometheus-operator",
            Module::Velero => "velero",
        }
    }

    fn folder(self) -> PathBuf {
        tree::root().join("e2e/tools").join(match self {
            Module::Cnpg | Module::PrometheusOperator => "operators",
            _ => self.name(),
        })
    }

    /// The Go packages to build.
    fn packages(self) -> &'static [&'static str] {
        match self {
            Module::Cnpg => &["github.com/cloudnative-pg/cloudnative-pg/cmd/manager"],
            Module::PrometheusOperator => &[
                "github.com/prometheus-operator/prometheus-operator/cmd/operator",
                "github.com/prometheus-operator/prometheus-operator/cmd/prometheus-config-reloader",
            ],
            _ => &["tool"],
        }
    }

    /// Where its programs are once they are built, for these versions and this Go.
    fn built(self) -> anyhow::Result<PathBuf> {
        let go_mod = fs::read_to_string(self.folder().join("go.mod")).context("read go.mod")?;
        let go = go_version(&go_mod)?;
        let sums =
            shell::read(Command::new("sha256sum").args(["go.mod", "go.sum"]).current_dir(self.folder()))?;
        let key: String = sums.lines().map(|line| line.chars().take(12).collect::<String>()).collect();
        Ok(cache()?.join(format!("{}-{key}-{go}", self.name())))
    }

    /// The folder of its programs, which are built if they are missing.
    pub fn build(self) -> anyhow::Result<PathBuf> {
        let built = self.built()?;
        if built.exists() {
            return Ok(built);
        }
        let _turn = turn::take(Need::Build, &format!("the build of {}", self.name()))?;
        if built.exists() {
            return Ok(built);
        }
        println!("== build of {} into {} (minutes, once)", self.name(), built.display());
        let building = cache()?.join("building");
        if building.exists() {
            fs::remove_dir_all(&building).context("clear what an interrupted build left")?;
        }
        let mut go = Command::new("go");
        go.current_dir(self.folder());
        go.env("CGO_ENABLED", "0").env("GOFLAGS", "-buildvcs=false -mod=readonly");
        // The compiler collects its garbage less often: memory for time.
        go.env("GOGC", "400");
        // Sooner: without debug information, which the linker would drop, and with inlining only in the standard library.
        go.args([
            "build",
            "-trimpath",
            "-gcflags=all=-dwarf=false -l",
            "-gcflags=std=-dwarf=false",
            "-ldflags",
            &self.linked()?,
            "-o",
        ])
        .arg(&building)
        .args(self.packages());
        // With a slash at its end it is a folder, also for a single program.
        fs::create_dir_all(&building).context("make the folder of the build")?;
        shell::run(&mut go)?;
        if building.join("server").exists() {
            fs::rename(building.join("server"), building.join("etcd")).context("give etcd its name")?;
        }
        fs::rename(&building, &built).context("put the programs into their place")?;
        Ok(built)
    }

    /// The source directory of a Go module that this one requires. It is downloaded if it is missing.
    pub fn source_of(self, dependency: &str) -> anyhow::Result<PathBuf> {
        self.go(&["mod", "download", dependency])?;
        Ok(self.go(&["list", "-m", "-f", "{{.Dir}}", dependency])?.into())
    }

    /// The version of a Go module that this one requires, such as `v1.2.3`.
    pub fn version_of(self, dependency: &str) -> anyhow::Result<String> {
        self.go(&["list", "-m", "-f", "{{.Version}}", dependency])
    }

    fn go(self, args: &[&str]) -> anyhow::Result<String> {
        Ok(shell::read(Command::new("go").current_dir(self.folder()).args(args))?.trim().to_owned())
    }

    /// What the linker writes into the programs: without its version Kubernetes takes itself for 0.0.
    fn linked(self) -> anyhow::Result<String> {
        let mut flags = "-s -w".to_owned();
        if self == Module::Cluster {
            let go_mod = fs::read_to_string(self.folder().join("go.mod")).context("read go.mod")?;
            let version = kubernetes(&go_mod)?;
            let mut parts = version.trim_start_matches('v').split('.');
            for (name, value) in [
                ("gitMajor", parts.next().unwrap_or_default()),
                ("gitMinor", parts.next().unwrap_or_default()),
                ("gitVersion", version),
            ] {
                flags.push_str(&format!(" -X k8s.io/component-base/version.{name}={value}"));
            }
        }
        Ok(flags)
    }
}

/// Outside of the checkout: they outlive it, and every checkout uses them.
pub(crate) fn cache() -> anyhow::Result<PathBuf> {
    let caches = match std::env::var_os("XDG_CACHE_HOME").filter(|path| Path::new(path).is_absolute()) {
        Some(path) => PathBuf::from(path),
        None => PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?).join(".cache"),
    };
    let cache = caches.join("holdfast/e2e");
    fs::create_dir_all(&cache).with_context(|| format!("make {}", cache.display()))?;
    Ok(cache)
}

/// The version of Kubernetes that a go.mod requires.
fn kubernetes(go_mod: &str) -> anyhow::Result<&str> {
    go_mod
        .lines()
        .find_map(|line| line.trim().strip_prefix("k8s.io/kubernetes "))
        .and_then(|rest| rest.split(' ').next())
        .context("go.mod requires no k8s.io/kubernetes")
}

/// The Go of this machine, if it is new enough for `go_mod`.
fn go_version(go_mod: &str) -> anyhow::Result<String> {
    let needed = go_mod.lines().find_map(|line| line.strip_prefix("go ")).context("go.mod names no Go")?;
    let found = match shell::output(Command::new("go").args(["env", "GOVERSION"])) {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => bail!(Missing(format!("needs Go {needed} or newer, from https://go.dev/dl"))),
    };
    ensure!(
        new_enough(&found, needed),
        Missing(format!("needs Go {needed} or newer instead of {found}, from https://go.dev/dl"))
    );
    Ok(found)
}

fn new_enough(found: &str, needed: &str) -> bool {
    let minor = |version: &str| -> Option<u32> {
        version
            .trim_start_matches("go")
            .split('.')
            .nth(1)?
            .split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    };
    minor(found) >= minor(needed)
}

#[cfg(test)]
mod tests {
    use super::{kubernetes, new_enough};

    #[test]
    fn an_old_go_is_refused() {
        for good in ["go1.26.0", "go1.26.8", "go1.27rc1", "go1.30"] {
            assert!(new_enough(good, "1.26.0"), "{good}");
        }
        for bad in ["go1.25.9", "go1.9", "devel", ""] {
            assert!(!new_enough(bad, "1.26.0"), "{bad}");
        }
    }

    #[test]
    fn the_version_of_kubernetes_is_the_required_one() {
        let go_mod = "require (\n\tk8s.io/kubernetes v1.36.3 // indirect\n)\nreplace (\n\tk8s.io/api => x v0.36.3\n)\n";
        assert_eq!(kubernetes(go_mod).unwrap(), "v1.36.3");
        assert!(kubernetes("module x\n").is_err());
    }
}
