//! The node's calls for block volumes, with real loop devices.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loop_device::LoopDevice;
use parking_lot::Mutex;
use rustix::io::Errno;
use tonic::{Code, Request, Status};
use volume_api::Request as VolumeRequest;

use super::{Kubelet, Mounter, writer};
use crate::access::tests::block;
use crate::engine::Engine;
use crate::fake::dir_of;
use crate::fake_disk::Disk;
use crate::place::KubeletDir;
use crate::proto::csi::node_server::Node;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::{
    CapacityRange, NodeExpandVolumeRequest, NodePublishVolumeRequest, NodeStageVolumeRequest,
};

#[path = "fault_tests.rs"]
mod faults;

const MIB: u64 = 1 << 20;

/// A block claim of 1 MiB on a fake node.
struct Claim {
    kubelet: Kubelet,
    volume: String,
    disk: Arc<Mutex<Disk>>,
    /// Every device that its record has listed.
    seen: Mutex<Vec<LoopDevice>>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.devices();
        self.kubelet.fake.lose_mounts();
        self.seen.lock().iter().for_each(|device| _ = device.detach(Duration::ZERO));
    }
}

impl Claim {
    fn start() -> Option<Claim> {
        if test_support::skip::unless_able_to_mount() {
            return None;
        }
        let kubelet = Kubelet::start();
        let (volume, disk) = kubelet.fake.block_volume("a", MIB);
        kubelet.fake.state().checks_mounts = true;
        Some(Claim { kubelet, volume, disk, seen: Mutex::default() })
    }

    fn restart_driver(&mut self) {
        let dir = self.kubelet.dir.path();
        self.kubelet.service =
            Mounter::new(Engine::new(dir), KubeletDir::open(dir).expect("opened"), "node".into());
    }

    fn dir(&self) -> PathBuf {
        self.kubelet.dir.path().join("plugins/csi.holdfast.io/block").join(&self.volume)
    }

    fn target(&self, pod: &str) -> String {
        self.kubelet.path(&format!("pods/{pod}"))
    }

    fn record(&self) -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(self.dir().join("record.json")).unwrap_or_default())
            .unwrap_or_default()
    }

    fn devices(&self) -> Vec<LoopDevice> {
        let device = |entry: &serde_json::Value| LoopDevice {
            number: entry["number"].as_u64().expect("a number") as u32,
            tag: entry["tag"].as_u64().expect("a tag"),
        };
        let devices: Vec<_> = self.record()["devices"].as_array().into_iter().flatten().map(device).collect();
        self.seen.lock().extend(&devices);
        devices
    }

    async fn stage(&self) -> Result<(), Status> {
        let request = NodeStageVolumeRequest {
            volume_id: self.volume.clone(),
            staging_target_path: self.kubelet.path("staged"),
            volume_capability: Some(block(Mode::SingleNodeMultiWriter)),
            ..Default::default()
        };
        self.kubelet.service.node_stage_volume(Request::new(request)).await.map(drop)
    }

    fn request(&self, pod: &str) -> NodePublishVolumeRequest {
        NodePublishVolumeRequest {
            volume_id: self.volume.clone(),
            staging_target_path: self.kubelet.path("staged"),
            target_path: self.target(pod),
            volume_capability: Some(block(Mode::SingleNodeMultiWriter)),
            ..Default::default()
        }
    }

    async fn send(&self, request: NodePublishVolumeRequest) -> Result<(), Status> {
        self.kubelet.service.node_publish_volume(Request::new(request)).await.map(drop)
    }

    async fn publish(&self, pod: &str) -> Result<(), Status> {
        self.send(self.request(pod)).await
    }

    async fn publish_read_only(&self, pod: &str) {
        self.send(NodePublishVolumeRequest { readonly: true, ..self.request(pod) }).await.expect("published");
    }

    async fn unpublish(&self, pod: &str) {
        self.kubelet.unpublish(&self.volume, &self.target(pod)).await.expect("unpublished");
        assert!(!Path::new(&self.target(pod)).exists());
    }

    async fn unstage(&self) -> Result<(), Status> {
        self.devices();
        self.kubelet.unstage(&self.volume, &self.kubelet.path("staged")).await
    }

    async fn expand(&self, path: &str, bytes: u64) -> Result<i64, Status> {
        let request = NodeExpandVolumeRequest {
            volume_id: self.volume.clone(),
            volume_path: path.to_owned(),
            capacity_range: Some(CapacityRange { required_bytes: bytes as i64, limit_bytes: 0 }),
        };
        Ok(self.kubelet.service.node_expand_volume(Request::new(request)).await?.into_inner().capacity_bytes)
    }

    fn resize(&self, bytes: u64) {
        self.kubelet.fake.state().volumes.get_mut(&1).expect("the volume").bytes = bytes;
    }

    fn sizes(&self) -> Vec<u64> {
        self.devices().iter().map(|device| device.size().expect("a size")).collect()
    }

    fn tidy(&self) {
        self.devices();
        self.kubelet.service.0.tidy_block_volumes().expect("tidied");
    }

    /// Writes to the page cache of a pod's device, and returns the open device.
    fn write(&self, pod: &str, data: &[u8; 4]) -> std::io::Result<File> {
        let device = File::options().write(true).open(self.target(pod))?;
        device.write_all_at(data, 0).map(|()| device)
    }

    fn read(&self, pod: &str) -> std::io::Result<[u8; 4]> {
        let mut data = [0; 4];
        File::open(self.target(pod))?.read_exact_at(&mut data, 0).map(|()| data)
    }

    fn assert_nothing_is_left(&self) {
        for device in self.seen.lock().iter() {
            assert!(!device.is_attached().expect("checked"), "{device:?}");
            assert!(!Path::new("/sys/block").join(device.name()).exists(), "{device:?}");
        }
        assert!(!self.dir().exists());
        assert_eq!(self.kubelet.all().1, 0, "mounts");
    }

    async fn finish(&self, pods: &[&str]) {
        for pod in pods {
            self.unpublish(pod).await;
        }
        self.unstage().await.expect("unstaged");
        self.assert_nothing_is_left();
    }
}

#[tokio::test]
async fn cycles_with_a_new_driver_for_each_call_leave_nothing() {
    let Some(mut claim) = Claim::start() else { return };
    for cycle in 1..=test_support::settings::by_tier(3_u32, 50) {
        for _ in 0..2 {
            claim.restart_driver();
            claim.stage().await.expect("staged");
            claim.restart_driver();
            claim.publish("a").await.expect("published");
        }
        assert_eq!(claim.sizes(), [MIB]);
        assert_eq!(claim.read("a").expect("read"), (cycle - 1).to_be_bytes());
        claim.write("a", &cycle.to_be_bytes()).expect("written");
        assert_eq!(claim.unstage().await.expect_err("a pod has it").code(), Code::FailedPrecondition);
        for _ in 0..2 {
            claim.restart_driver();
            claim.finish(&["a"]).await;
        }
        assert_eq!(dir_of(&claim.kubelet.fake, &claim.volume), None);
    }
}

#[tokio::test]
async fn a_read_only_pod_cannot_write_and_starts_with_the_latest_data() {
    let Some(claim) = Claim::start() else { return };
    claim.publish("writer").await.expect("published");
    let writer = claim.write("writer", b"old.").expect("written");
    claim.publish_read_only("first").await;
    // As kubelet does, which keeps the page cache alive.
    let held = File::open(claim.target("first")).expect("opened");
    assert_eq!(&claim.read("first").expect("read"), b"old.");
    assert!(claim.write("first", b"evil").is_err());
    claim.write("writer", b"new.").expect("written");
    claim.publish_read_only("second").await;
    assert_eq!(&claim.read("second").expect("read"), b"new.");
    assert_eq!(claim.devices().len(), 2);
    drop((writer, held));
    claim.finish(&["writer", "first", "second"]).await;
}

#[tokio::test]
async fn a_read_only_volume_gets_a_read_only_device() {
    let Some(claim) = Claim::start() else { return };
    claim.disk.lock().open_error = Some(Errno::ROFS);
    claim.stage().await.expect("staged");
    claim.publish("a").await.expect("published");
    assert!(claim.read("a").is_ok() && claim.write("a", b"data").is_err());
    assert_eq!(claim.devices().len(), 1);
    claim.finish(&["a"]).await;
}

#[tokio::test]
async fn read_write_once_pod_counts_the_pods_of_both_devices() {
    let Some(claim) = Claim::start() else { return };
    let alone = NodePublishVolumeRequest {
        volume_capability: Some(block(Mode::SingleNodeSingleWriter)),
        ..claim.request("b")
    };
    claim.publish_read_only("a").await;
    assert_eq!(claim.send(alone.clone()).await.expect_err("two pods").code(), Code::FailedPrecondition);
    assert!(!Path::new(&claim.target("b")).exists());
    claim.unpublish("a").await;
    for _ in 0..2 {
        claim.send(alone.clone()).await.expect("published");
    }
    claim.finish(&["b"]).await;
}

#[tokio::test]
async fn an_unpublish_stores_dirty_pages_while_the_device_is_open() {
    let Some(claim) = Claim::start() else { return };
    claim.publish("a").await.expect("published");
    let held = claim.write("a", b"data").expect("written");
    assert_eq!(claim.disk.lock().bytes[..4], [0; 4]);
    claim.unpublish("a").await;
    assert_eq!(&claim.disk.lock().bytes[..4], b"data");
    assert_eq!(claim.kubelet.fake.state().requests.last(), Some(&VolumeRequest::Flush { volume: 1 }));
    drop(held);
    claim.finish(&[]).await;
}

#[tokio::test]
async fn all_devices_grow_with_the_volume_and_the_file_never_shrinks() {
    let Some(claim) = Claim::start() else { return };
    claim.resize(2 * MIB);
    claim.publish("a").await.expect("published");
    claim.publish_read_only("b").await;
    assert_eq!(claim.sizes(), [2 * MIB; 2]);
    let gone = claim.target("gone");
    assert_eq!(claim.expand(&gone, 3 * MIB).await.expect_err("too large").code(), Code::OutOfRange);

    claim.resize(3 * MIB);
    claim.disk.lock().is_full = true;
    assert_eq!(claim.expand(&gone, 3 * MIB).await.expect_err("no space").code(), Code::ResourceExhausted);
    claim.publish("c").await.expect("a pod can start on full disks");
    claim.disk.lock().is_full = false;
    assert_eq!(claim.expand(&gone, 3 * MIB).await.expect("expanded"), 3 << 20);
    assert_eq!(claim.sizes(), [3 * MIB; 2]);

    // Another node has grown the file further, and kubelet only repeats a publish.
    claim.resize(4 * MIB);
    claim.disk.lock().bytes.resize(5 << 20, 0);
    claim.publish_read_only("b").await;
    let deadline = Instant::now() + Duration::from_secs(30);
    while claim.sizes() != [5 * MIB; 2] {
        assert!(Instant::now() < deadline, "{:?}", claim.sizes());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    claim.finish(&["a", "b", "c"]).await;
}

#[tokio::test]
async fn a_filesystem_needs_no_expansion_and_each_kind_refuses_the_other_mode() {
    let Some(mut claim) = Claim::start() else { return };
    let staged = claim.kubelet.path("staged");
    let error = claim.kubelet.stage(&claim.volume, &staged).await.expect_err("it is a block volume");
    assert!(
        error.code() == Code::FailedPrecondition && error.message().contains("volumeMode: Block"),
        "{error}"
    );
    claim.volume = claim.kubelet.fake.volume("files", MIB);
    assert_eq!(claim.stage().await.expect_err("it is a filesystem").code(), Code::FailedPrecondition);
    claim.assert_nothing_is_left();

    let target = claim.target("a");
    assert_eq!(claim.expand(&target, MIB).await.expect_err("not published").code(), Code::NotFound);
    claim.kubelet.publish(&claim.volume, [&staged, &target], writer()).await.expect("published");
    claim.kubelet.fake.state().is_stopped = true;
    let expanded = claim.expand(&target, MIB).await;
    claim.kubelet.fake.state().is_stopped = false;
    expanded.expect("it needs no engine");
}

#[tokio::test]
async fn a_running_pod_gets_statistics_and_new_keys_and_ends_without_a_request_to_the_mount() {
    let Some(claim) = Claim::start() else { return };
    claim.publish("a").await.expect("published");
    claim.kubelet.fake.state().volumes.get_mut(&1).expect("the volume").used = 4096;
    let secrets = HashMap::from([("2".to_owned(), "key".to_owned())]);
    claim.send(NodePublishVolumeRequest { secrets, ..claim.request("a") }).await.expect("still there");
    assert!(matches!(claim.kubelet.fake.state().requests.last(), Some(VolumeRequest::Keys { .. })));

    claim.disk.lock().is_paused = true;
    assert_eq!(
        claim.kubelet.stats(&claim.volume, &claim.target("a")).await.expect("reported"),
        [(4096, 1 << 20)]
    );
    let error = claim.kubelet.stats(&claim.volume, &claim.target("b")).await.expect_err("no such pod");
    assert_eq!(error.code(), Code::NotFound);
    let held = File::open(claim.target("a")).expect("opened");
    let unpublished = tokio::time::timeout(Duration::from_secs(9), claim.unpublish("a")).await;
    claim.disk.lock().is_paused = false;
    unpublished.expect("an idle pod ends while no engine runs");
    drop(held);
    claim.finish(&[]).await;
}
