//! Debian's Linux in QEMU, for tests that need kernel features which the host may lack, such as the NFS and SMB clients.
//!
//! The guest sees the host's files under a writable layer in its own memory, and caches them. Its only network is a
//! [`Network`] of the test.
//!
//! | module | has |
//! |---|---|
//! | `image` | the kernel, its modules, the mount helpers and the initial RAM disk |
//! | `network` | a network namespace with a link to the guest |
//! | `job` | a shell script that runs in the guest |
//! | `migrating` | another, smaller guest that verifies its disk and live-migrates |

mod image;
mod job;
mod migrating;
mod network;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::child::OwnedChild;
use super::wait;
use image::Image;
pub use image::Kernel;
pub use job::Job;
pub use migrating::MigratingGuest;
pub use network::{GUEST, HOST, Network, OTHER_HOSTS, SUBNET, TAP};

/// A way to run the guest's processor.
struct Accelerator {
    flags: &'static str,
    /// How long the kernel may take to start its first process.
    start_timeout: Duration,
}

/// Nested virtualization can be present and still hang, or be slower than emulation.
const KVM: Accelerator = Accelerator { flags: "-accel kvm -cpu host", start_timeout: Duration::from_secs(8) };
const EMULATION: Accelerator = Accelerator { flags: "-accel tcg -cpu Westmere", start_timeout: BOOT_TIMEOUT };

const BOOT_TIMEOUT: Duration = Duration::from_secs(240);

/// A running guest. Dropping it turns it off.
pub struct Guest {
    qemu: OwnedChild,
    /// Jobs connect from here, because the guest's address could belong to another machine in any other namespace.
    namespace: File,
    packages: PathBuf,
}

impl Guest {
    /// Boots a guest, with KVM if that works. Its console is logged to `guest.log` in `scratch`.
    pub fn boot(network: &Network, scratch: &Path) -> anyhow::Result<Guest> {
        Guest::boot_with(network, scratch, Kernel::Newest, None)
    }

    /// Like [`Guest::boot`], with this kernel, and with the file `disk` as `/dev/vda`.
    pub fn boot_with(
        network: &Network,
        scratch: &Path,
        kernel: Kernel,
        disk: Option<&Path>,
    ) -> anyhow::Result<Guest> {
        let (image, log) = (network.outside(|| Image::prepare(kernel))?, scratch.join("guest.log"));
        let mut guest = Guest::start(network, &image, disk, &KVM, &log).or_else(|_| {
            println!("guest: KVM is not usable; emulating the processor");
            Guest::start(network, &image, disk, &EMULATION, &log)
        })?;
        guest.wait_for(&log, "guest: ready", BOOT_TIMEOUT)?;
        Ok(guest)
    }

    /// Runs a script with `bash -e` as root. Returns what it printed; any exit status but 0 is an error.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        self.spawn(script)?.finish()
    }

    /// Like [`Guest::run`], without waiting for the script.
    pub fn spawn(&self, script: &str) -> anyhow::Result<Job> {
        super::net::run_in(&self.namespace, || Job::start(script))
    }

    /// The directory with the unpacked packages that the guest has in addition to the host's.
    pub fn packages(&self) -> &Path {
        &self.packages
    }

    fn start(
        network: &Network,
        image: &Image,
        disk: Option<&Path>,
        accelerator: &Accelerator,
        log: &Path,
    ) -> anyhow::Result<Guest> {
        let console = File::create(log).context("create the guest's log")?;
        // The guest must not outlive a test that is killed.
        let mut qemu = Command::new("setpriv");
        qemu.args(["--pdeathsig=KILL", "qemu-system-x86_64"]).args(accelerator.flags.split(' '));
        // Enough for a cluster with its disks in memory. QEMU allocates only what the guest touches.
        qemu.args("-m 3072 -nodefaults -display none -no-reboot -serial stdio".split(' '));
        qemu.arg("-nic")
            .arg(format!("tap,model=virtio-net-pci,ifname={},script=no,downscript=no", network::TAP));
        qemu.arg("-kernel").arg(image.kernel()).arg("-initrd").arg(image.initrd());
        // The kernel passes the settings that it does not know to init.sh.
        let settings = format!("ADDRESS={GUEST}/24 PORT={}", job::PORT);
        qemu.arg("-append").arg(format!(
            "console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests {settings}"
        ));
        for (tag, path) in [("host", Path::new("/")), ("packages", &image.packages())] {
            let path = path.display().to_string().replace(',', ",,");
            qemu.arg("-virtfs").arg(format!(
                "local,path={path},mount_tag={tag},readonly=on,security_model=none,multidevs=remap"
            ));
        }
        if let Some(disk) = disk {
            let path = disk.display().to_string().replace(',', ",,");
            qemu.arg("-drive").arg(format!("file={path},format=raw,if=virtio,cache=unsafe"));
        }
        qemu.stdin(Stdio::null()).stderr(console.try_clone()?).stdout(console);
        let mut guest = Guest {
            packages: image.packages(),
            namespace: network.namespace.try_clone()?,
            qemu: OwnedChild::spawn(&mut qemu)?,
        };
        guest.wait_for(log, "guest: started", accelerator.start_timeout)?;
        Ok(guest)
    }

    fn wait_for(&mut self, log: &Path, line: &str, timeout: Duration) -> anyhow::Result<()> {
        wait::until(timeout, &format!("found {line:?} in {}", log.display()), || {
            let console = String::from_utf8_lossy(&fs::read(log)?).into_owned();
            ensure!(self.qemu.try_wait()?.is_none(), "the guest ended while it booted:\n{console}");
            ensure!(!console.contains("KVM internal error"), "KVM failed");
            Ok(console.contains(line))
        })
    }
}
