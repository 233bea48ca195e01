//! The files that a guest boots from. They are built once from Debian packages, and kept in `target/tools`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use tooling::{setup, shell, tree};

const BUILD: &str = include_str!("build.sh");
const INIT: &str = include_str!("init.sh");
const VERIFY_DISK: &str = include_str!("verify-disk.sh");

/// The kernel of a guest.
#[derive(Clone, Copy, Hash)]
pub enum Kernel {
    /// The newest that this machine's apt sources have. Only its image has the mount helpers of NFS and SMB.
    Newest,
    /// That of the Debian release with this code name.
    OfDebian(&'static str),
}

/// A directory with a complete image.
pub struct Image(PathBuf);

impl Image {
    /// Builds the image, unless one from the same scripts exists.
    pub fn prepare(kernel: Kernel) -> anyhow::Result<Image> {
        ensure!(cfg!(target_arch = "x86_64"), "the guest runs this machine's programs, and needs x86-64");
        let tools = tree::target().join("tools");
        let _lock = setup::lock("guest")?;
        setup::packages(setup::GUEST)?;

        let mut hasher = DefaultHasher::new();
        (BUILD, INIT, VERIFY_DISK, kernel).hash(&mut hasher);
        let (complete, partial) =
            (tools.join(format!("guest-{:016x}", hasher.finish())), tools.join("guest-partial"));
        if !complete.exists() {
            println!("== build of the guest's image");
            let mut build = Command::new("bash");
            let release = match kernel {
                Kernel::Newest => "",
                Kernel::OfDebian(release) => release,
            };
            build.envs([("INIT", INIT), ("VERIFY_DISK", VERIFY_DISK), ("DEBIAN_RELEASE", release)]);
            shell::read(build.args(["-c", BUILD, "build.sh"]).arg(&partial))?;
            fs::rename(&partial, &complete)?;
        }
        Ok(Image(complete))
    }

    pub fn kernel(&self) -> PathBuf {
        self.0.join("vmlinuz")
    }

    pub fn initrd(&self) -> PathBuf {
        self.0.join("initrd.cpio")
    }

    /// The unpacked packages, which the guest sees on top of the host's files.
    pub fn packages(&self) -> PathBuf {
        self.0.join("packages")
    }
}
