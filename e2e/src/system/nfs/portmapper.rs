//! Clients that are given no ports: `showmount`, `rpcinfo`, libnfs and Linux, all in a guest.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use tooling::tree;

use crate::harness::child::OwnedChild;
use crate::harness::gateway::GatewaySite;
use crate::harness::guest::{Guest, HOST, Network, OTHER_HOSTS, SUBNET};
use crate::harness::loopback::Daemon;
use crate::harness::wait;
use crate::system::{Run, Tally};

const STAGE: &str = "nfs";

/// The accounts that the packages of `rpcbind` and `rpc.statd` would create.
const ACCOUNTS: &str = "_rpc:x:901:65534::/run:/bin/false\nstatd:x:902:65534::/run:/bin/false\n";

/// Prints the error of each kind of lock.
const LOCK: &str = r#"python3 -c '
import errno, fcntl
for lock in fcntl.lockf, fcntl.flock:
    try: lock(open("/mnt/greeting", "r+"), fcntl.LOCK_EX); print("locked")
    except OSError as error: print(errno.errorcode[error.errno])'"#;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (network, dir) = (Network::enter()?, run.scratch("site")?);
    let guest = Guest::boot(&network, &run.scratch("guest")?)?;
    let site = GatewaySite::start(&dir, &["data"])?;
    let greeting = site.mount("data").join("greeting");
    fs::write(&greeting, "hello")?;
    fs::set_permissions(&greeting, Permissions::from_mode(0o666))?;
    // `mount.nfs` would start these through systemd.
    guest.run(&format!(
        "printf '{ACCOUNTS}' >> /etc/passwd; mkdir -p /run/rpcbind /var/lib/nfs/sm{{,.bak}}
         (rpcbind; rpc.statd --no-notify) < /dev/null &> /run/daemons.log || {{ cat /run/daemons.log; false; }}"
    ))?;

    let [cluster, certs] = site.client_flags("nfs.gateway")?;
    let allow = format!("--allow={SUBNET}");
    let args = ["gateway", "nfs", &cluster, &certs, "--volume=data", &allow, "--listen=[::]:2049"];
    tally.test(STAGE, "clients need no ports", || {
        let mut gateway = Daemon::start(&dir, &args)?;
        without_ports(&guest)?;
        other_queries(&guest)?;
        gateway.stop()
    });
    tally.test(STAGE, "the gateway registers with rpcbind", || {
        let rpcbind = Rpcbind::start(guest.packages(), &dir)?;
        let mut beside = Command::new("nsenter");
        beside.args(["--mount", "--target", &rpcbind.0.id().to_string()]).arg(tree::holdfast());
        let mut gateway = Daemon::start_from(beside, &dir, &args)?;
        ensure!(gateway.log().contains("registered with rpcbind"), gateway.log());
        without_ports(&guest)?;
        gateway.stop()?;
        let table = guest.run(&format!("rpcinfo -p {HOST}"))?;
        ensure!(!table.contains("2049"), "the gateway has left entries behind:\n{table}");
        Ok(())
    });
    Ok(())
}

fn expect(guest: &Guest, script: &str, expected: &str) -> anyhow::Result<()> {
    let printed = guest.run(script)?;
    ensure!(printed.contains(expected), "`{script}` printed {printed:?} instead of {expected:?}");
    Ok(())
}

fn without_ports(guest: &Guest) -> anyhow::Result<()> {
    expect(guest, &format!("showmount -e {HOST}"), "/data")?;
    expect(guest, &format!("setpriv --reuid=65534 showmount -e {HOST}"), "/data")?;
    expect(guest, &format!("nfs-cat nfs://{HOST}/data/greeting"), "hello")?;
    for (options, locks) in [("vers=3", "ENOLCK\nENOLCK"), ("vers=3,nolock", "locked\nlocked")] {
        let mount = format!("mount -t nfs -o {options} {HOST}:/data /mnt; cat /mnt/greeting");
        expect(guest, &format!("{mount}; timeout -s KILL 60 {LOCK}; umount /mnt"), &format!("hello{locks}"))?;
    }
    Ok(())
}

fn other_queries(guest: &Guest) -> anyhow::Result<()> {
    expect(guest, &format!("rpcinfo -p {HOST}"), "100005    3   tcp   2049")?;
    expect(guest, &format!("rpcinfo {HOST}"), "0.0.0.0.8.1")?;
    expect(guest, &format!("rpcinfo -T tcp {HOST} 100003"), "version 4 ready")?;
    expect(guest, &format!("rpcinfo -T udp {HOST} 100000 4"), "version 4 ready")?;
    expect(guest, &format!("rpcinfo -l {HOST} 100005 3"), &format!("{HOST}.8.1"))?;
    // Without a version, Linux ends up with 4.1.
    expect(
        guest,
        &format!("mount -t nfs {HOST}:/data /mnt; grep :/data /proc/mounts; umount /mnt"),
        "vers=4.1",
    )?;
    // Replies over UDP come from the first address, so this client has to fall back to TCP.
    let other = OTHER_HOSTS[0];
    expect(
        guest,
        &format!("mount -t nfs -o vers=3 {other}:/data /mnt; cat /mnt/greeting; umount /mnt"),
        "hello",
    )
}

/// The guest's `rpcbind`, run on the host with a `/run` of its own. Dropping it kills it.
struct Rpcbind(OwnedChild);

impl Rpcbind {
    fn start(packages: &Path, dir: &Path) -> anyhow::Result<Rpcbind> {
        let passwd = dir.join("passwd");
        fs::write(&passwd, fs::read_to_string("/etc/passwd")? + ACCOUNTS)?;
        let script = r#"mount -t tmpfs none /run; mkdir /run/rpcbind; mount --bind "$1" /etc/passwd
                        LD_LIBRARY_PATH=$2/usr/lib/x86_64-linux-gnu exec "$2/usr/sbin/rpcbind" -f"#;
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation=private", "sh", "-ec", script, "sh"])
            .arg(passwd)
            .arg(packages);
        let rpcbind = Rpcbind(OwnedChild::spawn(&mut command)?);
        wait::until(Duration::from_secs(60), "did rpcbind listen", || {
            Ok(TcpStream::connect((HOST, 111)).is_ok())
        })?;
        Ok(rpcbind)
    }
}
