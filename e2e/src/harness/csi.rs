//! A CSI driver without Kubernetes, and calls to it. curl carries the calls, so that the tests need no gRPC library.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::child::OwnedChild;
use super::wait;

/// A running driver. Dropping it kills it.
pub struct Driver {
    dir: PathBuf,
    _driver: OwnedChild,
}

impl Driver {
    /// Starts the driver for the engine that has this directory as `--run`. Its socket, its log and kubelet's directory go there too.
    pub fn start(run: &Path) -> anyhow::Result<Driver> {
        let socket = run.join("csi.sock");
        fs::create_dir(run.join("kubelet"))?;
        let mut driver = Command::new(tree::holdfast());
        driver.args(["csi-driver", "--run"]).arg(run).arg("--endpoint").arg(&socket);
        driver.args(["--node", "node-1", "--kubelet-dir"]).arg(run.join("kubelet"));
        let driver = OwnedChild::spawn_logged(&mut driver, &run.join("csi.log"))?;
        wait::until(Duration::from_secs(60), "the CSI socket", || Ok(socket.exists()))?;
        Ok(Driver { dir: run.to_owned(), _driver: driver })
    }

    /// Mounts a volume for one node, and returns the mount point.
    pub fn stage(&self, handle: &str) -> anyhow::Result<PathBuf> {
        let dir = self.dir.join("kubelet").join(handle);
        fs::create_dir(&dir)?;
        // A filesystem, with the access mode SINGLE_NODE_WRITER.
        let capability = [field(2, &[]), field(3, &[1 << 3, 1])].concat();
        let path = dir.as_os_str().as_encoded_bytes();
        let message = [field(1, handle.as_bytes()), field(3, path), field(4, &capability)].concat();
        self.call("Node/NodeStageVolume", &message).map(|()| dir)
    }

    /// Calls ControllerModifyVolume, as the resizer does with the parameters of a VolumeAttributesClass.
    pub fn modify_volume(&self, handle: &str, parameters: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut message = field(1, handle.as_bytes());
        for (name, value) in parameters {
            message.extend(field(3, &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat()));
        }
        self.call("Controller/ControllerModifyVolume", &message)
    }

    fn call(&self, method: &str, message: &[u8]) -> anyhow::Result<()> {
        // A message of gRPC follows a flag for compression and its length.
        let (request, length) = (self.dir.join("request"), (message.len() as u32).to_be_bytes());
        fs::write(&request, [&[0][..], &length, message].concat()).context("write the request")?;
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--max-time",
            "60",
            "--noproxy",
            "*",
            "--http2-prior-knowledge",
        ]);
        curl.args(["--header", "content-type: application/grpc", "--header", "te: trailers"]);
        curl.args(["--output", "/dev/null", "--dump-header", "-", "--unix-socket"]);
        curl.arg(self.dir.join("csi.sock")).arg("--data-binary").arg(format!("@{}", request.display()));
        let headers = shell::read(curl.arg(format!("http://localhost/csi.v1.{method}")))?;
        ensure!(headers.lines().any(|line| line.trim() == "grpc-status: 0"), "{method} failed: {headers}");
        Ok(())
    }
}

/// A protobuf field with a string or a message.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let (mut bytes, mut length) = (vec![(number << 3) | 2], value.len());
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
    bytes.extend(value);
    bytes
}
