//! Installs what the tests need and a bare machine lacks: packages and the two test programs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use crate::tally::Missing;
use crate::{shell, tree};

/// A Debian package, and files of which one shows that it is there.
pub type Package = (&'static str, &'static [&'static str]);

/// What the stages with real mounts need.
const PACKAGES: &[Package] = &[
    ("acl", &["/usr/bin/setfacl"]),
    ("btrfs-progs", &["/usr/sbin/mkfs.btrfs", "/sbin/mkfs.btrfs", "/usr/bin/mkfs.btrfs"]),
    ("curl", &["/usr/bin/curl"]),
    ("faketime", &["/usr/bin/faketime"]),
    ("fio", &["/usr/bin/fio"]),
    ("fuse3", &["/usr/bin/fusermount3", "/bin/fusermount3"]),
    ("gcc", &["/usr/bin/cc"]),
    ("git", &["/usr/bin/git"]),
    ("iproute2", &["/usr/sbin/ip", "/sbin/ip"]),
    ("libnfs-utils", &["/usr/bin/nfs-cp"]),
    ("make", &["/usr/bin/make"]),
    ("procps", &["/usr/bin/pgrep", "/bin/pgrep"]),
    ("rsync", &["/usr/bin/rsync"]),
    ("sqlite3", &["/usr/bin/sqlite3"]),
    ("strace", &["/usr/bin/strace"]),
    ("tar", &["/usr/bin/tar", "/bin/tar"]),
    ("vim", &["/usr/bin/vim.basic"]),
    ("e2fsprogs", &["/usr/sbin/mkfs.ext4", "/sbin/mkfs.ext4"]),
    ("mount", &["/usr/sbin/losetup", "/sbin/losetup"]),
    ("util-linux", &["/usr/bin/unshare"]),
    ("xz-utils", &["/usr/bin/xz"]),
    ("zstd", &["/usr/bin/zstd"]),
    ("time", &["/usr/bin/time"]),
    ("python3", &["/usr/bin/python3"]),
    ("python3-cryptography", &["/usr/lib/python3/dist-packages/cryptography"]),
    ("python3-zstandard", &["/usr/lib/python3/dist-packages/zstandard"]),
    ("libacl1-dev", &["/usr/include/sys/acl.h"]),
    ("librdmacm-dev", &["/usr/include/rdma/rdma_cma.h"]),
];

/// What the stage `postgres` needs.
const POSTGRES: &[Package] = &[
    // With pgbench and amcheck; pg_amcheck is there since 14.
    (
        "postgresql",
        &[
            "/usr/lib/postgresql/15/bin/pg_amcheck",
            "/usr/lib/postgresql/16/bin/pg_amcheck",
            "/usr/lib/postgresql/17/bin/pg_amcheck",
        ],
    ),
];

/// What the check of CloudNativePG needs: the files of its image, and a DNS server.
pub const CNPG: &[Package] = &[POSTGRES[0], ("dnsmasq-base", &["/usr/sbin/dnsmasq"])];

/// What the suite `console::browser` needs besides Node.js, of which Debian 12 has too old a version.
const BROWSER: &[Package] = &[("chromium", &["/usr/bin/chromium"])];

/// What the tests of the alerts need. The package brings `promtool` too.
pub const PROMETHEUS: &[Package] = &[("prometheus", &["/usr/bin/prometheus"])];

/// What a test with a guest kernel needs.
pub const GUEST: &[Package] = &[
    ("busybox-static", &["/usr/share/doc/busybox-static"]),
    ("debian-archive-keyring", &["/usr/share/keyrings/debian-archive-keyring.gpg"]),
    ("kmod", &["/usr/sbin/depmod", "/sbin/depmod"]),
    ("qemu-system-x86", &["/usr/bin/qemu-system-x86_64"]),
];

/// What the tests of XFS on a block volume need.
pub const XFS: &[Package] = &[("xfsprogs", &["/usr/sbin/mkfs.xfs", "/sbin/mkfs.xfs"])];

/// What the tests of RDMA need: rdma-core with its headers, and its provider for Soft-RoCE.
pub const RDMA: &[Package] = &[
    ("librdmacm-dev", &["/usr/include/rdma/rdma_cma.h"]),
    ("ibverbs-providers", &["/etc/libibverbs.d/rxe.driver"]),
];

/// What the benchmark of NFS needs: the client library, and the server to compare with.
pub const NFS_BENCH: &[Package] = &[
    ("libnfs-dev", &["/usr/include/nfsc/libnfs.h"]),
    ("nfs-ganesha-vfs", &["/usr/share/doc/nfs-ganesha-vfs"]),
];

/// The clients that test the S3 gateway, and the tool for its certificate.
pub const S3_CLIENTS: &[Package] =
    &[("awscli", &["/usr/bin/aws"]), ("openssl", &["/usr/bin/openssl"]), ("rclone", &["/usr/bin/rclone"])];

/// The backup program that volume backups are compared with.
pub const RESTIC: &[Package] = &[("restic", &["/usr/bin/restic"])];

/// What the SMB gateway runs.
pub const SAMBA: &[Package] = &[
    ("samba", &["/usr/sbin/smbd"]),
    ("samba-vfs-modules", &["/usr/share/doc/samba-vfs-modules"]),
    ("libnss-wrapper", &["/usr/share/doc/libnss-wrapper/copyright"]),
];

/// Debian packages that the Kubernetes lab needs.
pub const KUBERNETES: &[Package] = &[
    ("busybox-static", &["/bin/busybox"]),
    ("containerd", &["/usr/bin/containerd"]),
    ("containernetworking-plugins", &["/usr/lib/cni/bridge"]),
    ("nftables", &["/usr/sbin/nft"]),
    ("openssl", &["/usr/bin/openssl"]),
    ("runc", &["/usr/sbin/runc", "/usr/bin/runc"]),
    ("socat", &["/usr/bin/socat"]),
];

/// Test programs from crates.io: name, exact version, the stage that runs it.
const PROGRAMS: &[(&str, &str, &str)] = &[
    ("pjdfstest", "0.2.2", "pjdfstest"),
    ("fsx", "0.3.0", "fsx"),
    ("fsx", "0.3.0", "takeover"),
    ("fsx", "0.3.0", "nodes"),
    ("fsx", "0.3.0", "cluster"),
    ("fsx", "0.3.0", "shared"),
    ("fsx", "0.3.0", "policies"),
    ("fsx", "0.3.0", "strict"),
    ("fsx", "0.3.0", "cached"),
    ("fsx", "0.3.0", "nfs"),
    ("fsx", "0.3.0", "rdma"),
    ("fsx", "0.3.0", "kernels"),
    ("pjdfstest", "0.2.2", "kernels"),
    ("pjdfstest", "0.2.2", "nfs"),
    ("pjdfstest", "0.2.2", "shared"),
    ("pjdfstest", "0.2.2", "strict"),
    ("pjdfstest", "0.2.2", "cached"),
];

/// The version of DuckDB that queries the metadata export.
const DUCKDB: &str = "2.0.1";

/// Where the test programs are kept between runs.
fn tools() -> PathBuf {
    tree::target().join("tools")
}

fn build_folder() -> PathBuf {
    tools().join("build")
}

/// Waits until no other suite builds or installs the tool `name`, and keeps the others out until the result is dropped.
pub fn lock(name: &str) -> anyhow::Result<File> {
    fs::create_dir_all(tools()).context("create the directory for tools")?;
    let file = File::create(tools().join(format!("{name}.lock"))).context("create a lock file")?;
    file.lock().with_context(|| format!("wait for another suite that prepares {name}"))?;
    Ok(file)
}

/// One of the test programs.
pub fn program(name: &str) -> PathBuf {
    tools().join("bin").join(name)
}

/// A Python that can import DuckDB, which the first call installs from PyPI.
pub fn python_with_duckdb() -> anyhow::Result<std::process::Command> {
    let mut python = shell::program("python3");
    python.env("PYTHONPATH", python_packages(&[&format!("duckdb=={DUCKDB}")])?);
    Ok(python)
}

/// A directory for `PYTHONPATH` with these packages, which the first call installs from PyPI.
pub fn python_packages(requirements: &[&str]) -> anyhow::Result<PathBuf> {
    let dir = tools().join(requirements.join("+").replace("==", "-"));
    let _lock = lock("python")?;
    if !dir.exists() {
        if shell::read(shell::program("python3").args(["-m", "pip", "--version"])).is_err() {
            packages(&[("python3-pip", &["/usr/bin/pip3"])])?;
        }
        let mut pip = shell::program("python3");
        pip.args(["-m", "pip", "install", "--only-binary=:all:", "--target"]).arg(&dir);
        shell::read(pip.args(requirements)).with_context(|| format!("install {requirements:?}"))?;
    }
    Ok(dir)
}

/// Fails with [`Missing`] unless a program that the tests do not install is on the path.
pub fn require(program: &str) -> anyhow::Result<()> {
    let is_there = shell::output(shell::program(program).arg("--version")).is_ok();
    ensure!(is_there, Missing(format!("needs {program}")));
    Ok(())
}

/// The path of `what` in an environment variable. An unset variable is [`Missing`], but a wrong path is a failure.
pub fn given(variable: &str, what: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os(variable).ok_or_else(|| Missing(format!("needs {what} in {variable}")))?;
    fs::canonicalize(path).with_context(|| format!("find {variable}"))
}

/// Checks that this machine can run tests with real mounts.
pub fn check_machine() -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "tests with real mounts need root: run this as root, or name other tests such as `verify` or `sim`"
    );
    ensure!(Path::new("/dev/fuse").exists(), "/dev/fuse does not exist: run `modprobe fuse`");
    Ok(())
}

/// Installs what these stages of system tests need.
pub fn run(stages: &[&str]) -> anyhow::Result<()> {
    check_machine()?;
    packages(PACKAGES)?;
    if stages.contains(&"postgres") {
        packages(POSTGRES)?;
    }
    if stages.contains(&"browser") {
        packages(BROWSER)?;
    }
    if stages.contains(&"promtool") {
        packages(PROMETHEUS)?;
    }
    if stages.contains(&"cluster") {
        packages(KUBERNETES)?;
    }
    for (name, version, stage) in PROGRAMS {
        if stages.contains(stage) {
            install(name, version)?;
        }
    }
    // Kept until here: they have dependencies in common.
    if build_folder().exists() {
        fs::remove_dir_all(build_folder()).context("clear what the builds left")?;
    }
    Ok(())
}

/// The names of those that are not installed.
pub fn missing(packages: &[Package]) -> Vec<&'static str> {
    let is_there = |files: &[&str]| files.iter().any(|file| Path::new(file).exists());
    packages.iter().filter(|(_, files)| !is_there(files)).map(|(package, _)| *package).collect()
}

/// Installs those that are missing.
pub fn packages(needed: &[Package]) -> anyhow::Result<()> {
    let missing = missing(needed);
    if missing.is_empty() {
        return Ok(());
    }
    println!("== packages: {}", missing.join(" "));
    if !Path::new("/usr/bin/apt-get").exists() {
        bail!(Missing(format!("needs what these Debian packages hold: {}", missing.join(" "))));
    }
    shell::read(shell::program("apt-get").args(["update", "--quiet"]))
        .context("update the list of packages")?;
    let mut install = shell::program("apt-get");
    install.env("DEBIAN_FRONTEND", "noninteractive").args([
        "install",
        "--quiet",
        "--yes",
        "--no-install-recommends",
        // A machine that has just started is often installing its updates.
        "--option=DPkg::Lock::Timeout=600",
    ]);
    shell::read(install.args(&missing)).context("install packages")?;
    Ok(())
}

/// The version is part of what is looked for, so that a newer pin installs anew.
fn install(name: &str, version: &str) -> anyhow::Result<()> {
    let mark = tools().join(format!("{name}-{version}"));
    if mark.exists() && program(name).exists() {
        return Ok(());
    }
    println!("== build of {name} {version}");
    let mut command = shell::cargo();
    command.args(["install", name, "--version", version, "--quiet", "--force", "--root"]).arg(tools());
    command.arg("--target-dir").arg(build_folder());
    // Optimizing the dependencies takes longer than it saves. fsx itself works byte by byte.
    command.args(["--config", r#"profile.release.package."*".opt-level=0"#]);
    command.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", if name == "fsx" { "2" } else { "0" });
    shell::run(&mut command)?;
    fs::write(&mark, "").context("note what was installed")?;
    Ok(())
}
