//! Environments in which Holdfast cannot run: a second release, a foreign filesystem, no /dev/fuse, pod security.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tooling::shell;

use super::claims::event;
use super::last_lines;
use super::resources::{CLUSTER, status, with_spec};
use crate::kubernetes::checks::loads;
use crate::kubernetes::checks::ours::{self, Part};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

/// Until the pods of the cluster serve again.
const READY_MAX: Duration = Duration::from_secs(120);

/// As large as a disk has to be.
const DEVICE_BYTES: u64 = 300 << 20;

/// Helm refuses another release of the chart, whatever its name and namespace.
pub fn second_release(cluster: &Cluster, _image: &str) -> anyhow::Result<String> {
    let Err(refused) = release::install_as(cluster, "second", "holdfast-e2e-second") else {
        bail!("there are two releases now")
    };
    Ok(last_lines(&refused))
}

/// A filesystem on a device that the Cluster names: it stays as it is.
pub fn foreign_device(cluster: &Cluster, _image: &str) -> anyhow::Result<String> {
    let lab = cluster.lab().context("only a lab has devices of this machine: name other tests")?;
    let file = lab.dir().join("device");
    File::create(&file).and_then(|file| file.set_len(DEVICE_BYTES)).context("make the file of a device")?;
    shell::read(Command::new("mkfs.ext4").args(["-F", "-q"]).arg(&file))?;
    let sum = || shell::read(Command::new("sha256sum").arg(&file));
    let before = sum()?;
    let device = shell::read(Command::new("losetup").args(["--find", "--show"]).arg(&file))?;
    let device = device.trim();
    let told = with_spec(cluster, &format!("{{storage: {{devices: [{device}]}}}}"), |cluster| {
        status(cluster, CLUSTER, device)
    });
    shell::read(Command::new("losetup").args(["--detach", device]))?;
    ensure!(sum()? == before, "the device has other bytes than before");
    std::fs::remove_file(&file).context("clear the file of the device")?;
    told
}

/// The driver finds no /dev/fuse. Once it is there, the pod starts.
pub fn no_fuse(cluster: &Cluster, image: &str) -> anyhow::Result<String> {
    let driver = ours::pod(cluster, Part::Driver)?;
    let exec = ["exec", "--namespace", NAMESPACE, &driver.name, "--container=driver", "--", "sh", "-c"];
    cluster.ask(&[&exec[..], &["rm /dev/fuse"]].concat())?;
    let pod = std::thread::scope(|scope| {
        let node = |_: &str| Some(driver.node.clone());
        let pods = [("fuse".to_owned(), "sleep 1d")];
        let starting =
            scope.spawn(move || loads::make_on(cluster, "bad-input", image, &pods, node).map(drop));
        let told = event(cluster, "fuse", "/dev/fuse");
        let back = cluster.ask(&[&exec[..], &["mknod /dev/fuse c 10 229"]].concat());
        let started = starting.join().expect("no panic");
        told.and_then(|told| back.and(started).map(|()| told))
    });
    let namespace = crate::kubernetes::checks::namespace_of("bad-input");
    cluster.ask(&["delete", "pod/fuse", "pvc/fuse", "--namespace", &namespace])?;
    pod
}

/// The namespace refuses privileged pods. What the status says to do helps, word by word.
pub fn pod_security(cluster: &Cluster, _image: &str) -> anyhow::Result<String> {
    let label = |value: &str| {
        let label = format!("pod-security.kubernetes.io/enforce{value}");
        cluster.ask(&["label", "--overwrite", "namespace", NAMESPACE, &label]).map(drop)
    };
    label("=restricted")?;
    let agent = ours::pod(cluster, Part::Agent)?;
    cluster.ask(&["delete", "pod", "--namespace", NAMESPACE, &agent.name])?;
    let told = status(cluster, CLUSTER, "violates PodSecurity");
    let command =
        told.as_ref().ok().and_then(|told| told.rsplit_once("→ kubectl ")).map(|(_, command)| command);
    let helped = match command {
        Some(command) => cluster.ask(&command.split(' ').collect::<Vec<_>>()).and_then(|_| {
            let ready = ["wait", CLUSTER, "--namespace", NAMESPACE, "--for=jsonpath={.status.phase}=Ready"];
            cluster.wait(READY_MAX, &ready)
        }),
        None => Ok(()),
    };
    label("-")?;
    helped?;
    ours::wait_whole(cluster)?;
    told
}
