//! Block volumes through lost mounts, reboots, interrupted calls and other users of loop devices.

use std::fs::File;
use std::time::Duration;

use loop_device::LoopDevice;
use rustix::io::Errno;
use serde_json::json;
use status::problem::{self, code_in};
use tonic::Code;

use super::{Claim, MIB};
use crate::place::KubeletDir;
use crate::table;

impl Claim {
    fn write_record(&self, text: &str) {
        std::fs::write(self.dir().join("record.json"), text).expect("written");
    }

    /// Destroys the devices and the mounts, and keeps the files.
    fn reboot(&mut self) {
        self.kubelet.fake.lose_mounts();
        for device in self.devices() {
            device.detach(Duration::from_secs(10)).expect("detached");
        }
        let rows = table::all().expect("the table");
        for row in rows.iter().filter(|row| row.dir.starts_with(self.kubelet.dir.path())) {
            rustix::mount::unmount(&row.dir, rustix::mount::UnmountFlags::DETACH).expect("unmounted");
        }
        self.restart_driver();
    }
}

#[tokio::test]
async fn after_a_lost_or_fenced_mount_new_pods_get_a_new_device() {
    for fault in ["lost", "lost and cleared", "fenced"] {
        let Some(mut claim) = Claim::start() else { return };
        claim.publish("old").await.expect("published");
        claim.write("old", b"data").expect("written").sync_all().expect("synced");
        let old = claim.devices()[0];
        match fault {
            "fenced" => claim.kubelet.fake.state().volumes.get_mut(&1).expect("the volume").is_fenced = true,
            _ => claim.kubelet.fake.lose_mounts(),
        }
        claim.restart_driver();
        if fault == "lost and cleared" {
            crate::staged::clear_dead(&KubeletDir::open(claim.kubelet.dir.path()).expect("opened"))
                .expect("cleared");
            claim.tidy();
        }
        for _ in 0..2 {
            let error = claim.publish("old").await.expect_err(fault);
            assert_eq!(code_in(error.message()), problem::Code::MountLost, "{error}");
            claim.publish("new").await.expect("a new device");
        }
        assert_eq!(&claim.read("new").expect("read"), b"data");
        assert!(claim.write("old", b"late").and_then(|device| device.sync_all()).is_err(), "{fault}");

        claim.tidy();
        assert!(old.is_attached().expect("checked"), "its number must not be reused under the old pod");
        claim.unpublish("old").await;
        claim.tidy();
        assert!(!old.is_attached().expect("checked"));
        assert_eq!(&claim.disk.lock().bytes[..4], b"data");
        claim.finish(&["new"]).await;
    }
}

#[tokio::test]
async fn a_held_device_fails_the_unstage_and_serves_the_next_pod() {
    let Some(claim) = Claim::start() else { return };
    claim.stage().await.expect("staged");
    let device = claim.devices()[0];
    let hold = || File::open(device.node().expect("a node")).expect("opened");
    let held = hold();
    let error = claim.unstage().await.expect_err("it is held");
    assert_eq!((error.code(), code_in(error.message())), (Code::Unavailable, problem::Code::DeviceHeld));
    assert!(error.message().contains(&device.name()), "{error}");

    claim.stage().await.expect("staged");
    claim.publish("a").await.expect("published");
    drop(held);
    assert_eq!(claim.devices(), [device]);
    claim.read("a").expect("the last close did not detach it");

    claim.unpublish("a").await;
    let held = hold();
    claim.unstage().await.expect_err("it is held");
    drop(held);
    claim.finish(&[]).await;
}

#[tokio::test]
async fn a_failed_unstage_that_kubelet_forgets_is_finished_when_the_device_is_closed() {
    let Some(mut claim) = Claim::start() else { return };
    claim.stage().await.expect("staged");
    let device = claim.devices()[0];
    let held = File::open(device.node().expect("a node")).expect("opened");
    claim.unstage().await.expect_err("it is held");
    claim.restart_driver();
    claim.tidy();
    assert_eq!(claim.devices(), [device]);
    drop(held);
    claim.tidy();
    claim.assert_nothing_is_left();
}

#[tokio::test]
async fn pods_that_kubelet_removes_without_an_unpublish_release_the_volume() {
    let Some(claim) = Claim::start() else { return };
    let targets = claim.kubelet.dir.path().join("plugins/kubernetes.io/csi/volumeDevices/publish/pv");
    std::fs::create_dir_all(&targets).expect("created");
    for pod in ["a", "b"] {
        std::fs::create_dir(claim.target(pod)).expect("the pod's directory");
        let mut request = claim.request(pod);
        request.target_path = targets.join(pod).display().to_string();
        claim.send(request).await.expect("published");
    }
    let device = claim.devices()[0];
    std::fs::remove_dir(claim.target("a")).expect("removed");
    claim.tidy();
    assert_eq!(["a", "b"].map(|pod| targets.join(pod).exists()), [false, true]);
    assert!(device.is_attached().expect("checked"));
    std::fs::remove_dir(claim.target("b")).expect("removed");
    claim.tidy();
    assert!(!targets.join("b").exists());
    claim.assert_nothing_is_left();
}

#[tokio::test]
async fn a_recorded_number_that_another_volume_has_is_left_alone() {
    let (Some(claim), Some(other)) = (Claim::start(), Claim::start()) else { return };
    // The same volume handle, as on two nodes that share a kernel.
    other.publish("a").await.expect("published");
    other.write("a", b"ours").expect("written");
    claim.stage().await.expect("staged");
    claim.devices()[0].detach(Duration::from_secs(10)).expect("detached");
    let mut record = claim.record();
    record["devices"][0]["number"] = json!(other.devices()[0].number);
    claim.write_record(&record.to_string());

    claim.publish("a").await.expect("published");
    assert_eq!(claim.read("a").expect("read"), [0; 4]);
    claim.unpublish("a").await;
    claim.unstage().await.expect("unstaged");
    assert_eq!(&other.read("a").expect("still attached"), b"ours");
    other.finish(&["a"]).await;
    claim.assert_nothing_is_left();
}

#[tokio::test]
async fn every_interrupted_stage_can_be_repeated_or_undone() {
    for (steps, is_repeated) in (0..4).flat_map(|steps| [(steps, true), (steps, false)]) {
        let Some(claim) = Claim::start() else { return };
        claim.stage().await.expect("staged");
        // Undo the steps from the last one: the device, the mount, and the record.
        if steps < 3 {
            claim.devices()[0].detach(Duration::from_secs(10)).expect("detached");
        }
        if steps < 2 {
            table::take_away(&claim.dir().join("mount")).expect("unmounted");
        }
        if steps < 1 {
            std::fs::rename(claim.dir().join("record.json"), claim.dir().join("record.json.new"))
                .expect("renamed");
        }
        // An interrupted publish leaves its file.
        File::create(claim.target("a")).expect("created");
        if is_repeated {
            claim.stage().await.expect("staged");
            claim.publish("a").await.expect("published");
            claim.read("a").expect("read");
        }
        claim.finish(&["a"]).await;
    }
}

#[tokio::test]
async fn a_reboot_leaves_nothing_in_the_way_even_with_a_damaged_record() {
    for (is_damaged, pod_returns) in [(false, true), (true, true), (false, false), (true, false)] {
        let Some(mut claim) = Claim::start() else { return };
        claim.publish("a").await.expect("published");
        claim.write("a", b"data").expect("written").sync_all().expect("synced");
        claim.reboot();
        if is_damaged {
            claim.write_record("");
        }
        if pod_returns {
            claim.stage().await.expect("staged");
            claim.publish("a").await.expect("published");
            assert_eq!(&claim.read("a").expect("read"), b"data");
        } else {
            claim.tidy();
            claim.assert_nothing_is_left();
        }
        claim.finish(&["a"]).await;
    }
}

#[tokio::test]
async fn a_stage_that_kubelet_will_not_undo_leaves_nothing() {
    let Some(claim) = Claim::start() else { return };
    claim.kubelet.fake.state().elsewhere = 1;
    claim.stage().await.expect_err("another node has it");
    claim.assert_nothing_is_left();
    claim.disk.lock().open_error = Some(Errno::IO);
    claim.stage().await.expect_err("its file cannot be opened");
    claim.assert_nothing_is_left();
    claim.disk.lock().open_error = None;

    claim.publish("a").await.expect("published");
    claim.tidy();
    std::fs::remove_dir(claim.kubelet.path("staged")).expect("removed");
    claim.tidy();
    assert_eq!(claim.sizes(), [MIB], "a pod has it");
    assert!(claim.devices().into_iter().all(|device| LoopDevice::is_attached(device).expect("checked")));
    claim.unpublish("a").await;
    claim.tidy();
    claim.assert_nothing_is_left();
}

#[tokio::test]
async fn a_target_with_content_is_neither_covered_nor_removed() {
    let Some(claim) = Claim::start() else { return };
    std::fs::write(claim.target("a"), "text").expect("written");
    claim.publish("a").await.expect_err("it is not the driver's file");
    claim
        .kubelet
        .unpublish(&claim.volume, &claim.target("a"))
        .await
        .expect_err("it is not the driver's file");
    assert_eq!(std::fs::read(claim.target("a")).expect("read"), b"text");
    claim.finish(&[]).await;
}
