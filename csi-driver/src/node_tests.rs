use std::collections::HashMap;
use std::path::{Path, PathBuf};

use tonic::{Code, Request, Status};
use volume_api::Request as VolumeRequest;

use super::Mounter;
use crate::access::tests::mounted;
use crate::fake::{Fake, dir_of};
use crate::place::KubeletDir;
use crate::proto::csi::node_server::Node;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::{
    NodeGetVolumeStatsRequest, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
    NodeUnstageVolumeRequest, VolumeCapability,
};

#[path = "block/node_tests.rs"]
mod block_volumes;
#[path = "teardown_tests.rs"]
mod teardown;

/// A fake kubelet.
struct Kubelet {
    dir: tempfile::TempDir,
    fake: Fake,
    service: Mounter,
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        self.fake.lose_mounts();
        let below = |row: &fuse_mount::Row| row.dir.starts_with(self.dir.path());
        for row in fuse_mount::rows().expect("the table").into_iter().rev().filter(below) {
            let _ = rustix::mount::unmount(&row.dir, rustix::mount::UnmountFlags::DETACH);
        }
        let _ = std::process::Command::new("chattr").arg("-R").arg("-i").arg(self.dir.path()).output();
    }
}

impl Kubelet {
    fn start() -> Kubelet {
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["staged", "pods"] {
            std::fs::create_dir(dir.path().join(name)).expect("a directory");
        }
        let (fake, engine) = Fake::start(dir.path());
        let kubelet = KubeletDir::open(dir.path()).expect("opened");
        let service = Mounter::new(engine, kubelet, "node".into());
        Kubelet { dir, fake, service }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    async fn stage(&self, volume: &str, path: &str) -> Result<(), Status> {
        self.stage_as(volume, path, &HashMap::new()).await
    }

    async fn stage_as(
        &self,
        volume: &str,
        path: &str,
        context: &HashMap<String, String>,
    ) -> Result<(), Status> {
        let request = NodeStageVolumeRequest {
            volume_id: volume.to_string(),
            staging_target_path: path.to_string(),
            volume_capability: Some(writer()),
            volume_context: context.clone(),
            secrets: HashMap::new(),
        };
        self.service.node_stage_volume(Request::new(request)).await.map(drop)
    }

    async fn unstage(&self, volume: &str, path: &str) -> Result<(), Status> {
        let request =
            NodeUnstageVolumeRequest { volume_id: volume.to_string(), staging_target_path: path.to_string() };
        self.service.node_unstage_volume(Request::new(request)).await.map(drop)
    }

    async fn publish(
        &self,
        volume: &str,
        [staged, target]: [&str; 2],
        capability: VolumeCapability,
    ) -> Result<(), Status> {
        let request = NodePublishVolumeRequest {
            volume_id: volume.to_string(),
            staging_target_path: staged.to_string(),
            target_path: target.to_string(),
            volume_capability: Some(capability),
            readonly: false,
            volume_context: HashMap::new(),
            secrets: HashMap::new(),
        };
        self.service.node_publish_volume(Request::new(request)).await.map(drop)
    }

    async fn unpublish(&self, volume: &str, path: &str) -> Result<(), Status> {
        let request =
            NodeUnpublishVolumeRequest { volume_id: volume.to_string(), target_path: path.to_string() };
        self.service.node_unpublish_volume(Request::new(request)).await.map(drop)
    }

    async fn stats(&self, volume: &str, path: &str) -> Result<Vec<(i64, i64)>, Status> {
        let request = NodeGetVolumeStatsRequest {
            volume_id: volume.to_string(),
            volume_path: path.to_string(),
            staging_target_path: String::new(),
        };
        let usage = self.service.node_get_volume_stats(Request::new(request)).await?.into_inner().usage;
        Ok(usage.iter().map(|usage| (usage.used, usage.total)).collect())
    }

    /// Everything in the directory, and how many mounts there are.
    fn all(&self) -> (Vec<PathBuf>, usize) {
        let below = |dir: &Path| {
            let entries = std::fs::read_dir(dir).expect("listed");
            entries.map(|entry| entry.expect("an entry").path()).collect::<Vec<_>>()
        };
        let mut found = below(self.dir.path());
        found.extend(below(&self.dir.path().join("pods")));
        found.sort();
        let rows = fuse_mount::rows().expect("the table");
        (found, rows.iter().filter(|row| row.dir.starts_with(self.dir.path())).count())
    }

    fn options(&self, path: &str) -> String {
        let table = std::fs::read_to_string("/proc/self/mountinfo").expect("the table");
        let row = table.lines().find(|row| row.split(' ').nth(4) == Some(path)).expect("a mount");
        row.split(' ').nth(5).expect("options").to_string()
    }
}

fn writer() -> VolumeCapability {
    mounted(Mode::SingleNodeWriter, &[])
}

#[tokio::test]
async fn whatever_field_leaves_kubelets_directory_is_refused_and_nothing_happens() {
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let (staged, target) = (kubelet.path("staged"), kubelet.path("pods/a"));
    let before = kubelet.all();
    let strange = format!("{volume}/../2");
    for bad in
        [kubelet.path("../x"), kubelet.path("pods/../../x"), "/etc".into(), "staged".into(), String::new()]
    {
        let bad = bad.as_str();
        for (field, refused) in [
            ("staging_target_path", kubelet.stage(&volume, bad).await),
            ("staging_target_path", kubelet.unstage(&volume, bad).await),
            ("staging_target_path", kubelet.publish(&volume, [bad, &target], writer()).await),
            ("target_path", kubelet.publish(&volume, [&staged, bad], writer()).await),
            ("target_path", kubelet.unpublish(&volume, bad).await),
        ] {
            let refused = refused.expect_err(bad);
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
            assert!(refused.message().contains(field), "{refused}");
        }
        let refused = kubelet.stats(&volume, bad).await.expect_err(bad);
        let code = if bad.is_empty() { Code::InvalidArgument } else { Code::NotFound };
        assert_eq!(refused.code(), code, "{refused}");
    }
    for (refused, code) in [
        (kubelet.stage(&strange, &staged).await, Code::NotFound),
        (kubelet.unstage(&strange, &staged).await, Code::NotFound),
        (kubelet.publish(&strange, [&staged, &target], writer()).await, Code::NotFound),
        (kubelet.unpublish(&strange, &target).await, Code::NotFound),
        (kubelet.stats(&strange, &target).await.map(drop), Code::NotFound),
        (kubelet.stats(&volume, &target).await.map(drop), Code::NotFound),
        (kubelet.stage("", &staged).await, Code::InvalidArgument),
        (
            kubelet.stage_as(&volume, &staged, &[("shared".into(), "many".into())].into()).await,
            Code::InvalidArgument,
        ),
        (
            kubelet.publish(&volume, [&staged, &target], mounted(Mode::SingleNodeWriter, &["sync"])).await,
            Code::InvalidArgument,
        ),
        (kubelet.stage(&volume.replace("ffff.1", "fffe.1"), &staged).await, Code::FailedPrecondition),
        (kubelet.stage(&volume, &kubelet.path("none")).await, Code::FailedPrecondition),
    ] {
        assert_eq!(refused.expect_err("refused").code(), code);
    }
    assert_eq!(kubelet.all(), before);
    assert!(kubelet.fake.state().requests.is_empty());
}

#[tokio::test]
async fn a_volume_is_mounted_once_and_shown_in_each_pod_with_its_options() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let before = kubelet.all();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let staged = kubelet.path("staged");
    let [a, b] = ["pods/a", "pods/b"].map(|name| kubelet.path(name));
    for _ in 0..2 {
        kubelet.stage(&volume, &staged).await.expect("staged");
    }
    assert_eq!(dir_of(&kubelet.fake, &volume), Some(PathBuf::from(&staged)));
    assert_eq!(kubelet.fake.state().requests.len(), 1);
    kubelet.publish(&volume, [&staged, &a], writer()).await.expect("published");
    let read_only = mounted(Mode::SingleNodeWriter, &["ro", "noexec,noatime"]);
    kubelet.publish(&volume, [&staged, &b], read_only).await.expect("published");
    assert_eq!(
        (kubelet.options(&a).as_str(), kubelet.options(&b).as_str()),
        ("rw,relatime", "ro,noexec,noatime")
    );
    kubelet.publish(&volume, [&staged, &a], writer()).await.expect("still there");
    assert_eq!(kubelet.stats(&volume, &a).await.expect("told"), [(0, 1 << 20), (1, 257)]);

    // ReadWriteOncePod is refused while other pods have the volume.
    let alone = mounted(Mode::SingleNodeSingleWriter, &[]);
    let refused =
        kubelet.publish(&volume, [&staged, &kubelet.path("pods/c")], alone).await.expect_err("two pods");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("ReadWriteOncePod") && !Path::new(&kubelet.path("pods/c")).exists());
    let refused = kubelet.unstage(&volume, &staged).await.expect_err("pods have it");
    assert_eq!(refused.code(), Code::FailedPrecondition);

    for path in [&a, &a, &b] {
        kubelet.unpublish(&volume, path).await.expect("unpublished");
    }
    for _ in 0..2 {
        kubelet.unstage(&volume, &staged).await.expect("unstaged");
    }
    assert_eq!(dir_of(&kubelet.fake, &volume), None);
    assert_eq!(kubelet.all(), before);
}

#[tokio::test]
async fn the_engine_hears_whether_other_nodes_may_have_the_volume() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let staged = kubelet.path("staged");
    for (name, shared) in [("a", Some("true")), ("b", None)] {
        let volume = kubelet.fake.volume(name, 1 << 20);
        let context = shared.map(|shared| ("shared".to_string(), shared.to_string())).into_iter().collect();
        kubelet.stage_as(&volume, &staged, &context).await.expect("staged");
        let request = kubelet.fake.state().requests.pop().expect("a request");
        assert_eq!(matches!(request, VolumeRequest::AttachShared { .. }), shared.is_some(), "{request:?}");
        kubelet.unstage(&volume, &staged).await.expect("unstaged");
    }
}

#[tokio::test]
async fn a_pod_hears_soon_that_another_node_has_its_volume_and_then_waits_for_longer() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let staged = kubelet.path("staged");
    kubelet.fake.state().elsewhere = 4;
    let refused = kubelet.stage(&volume, &staged).await.expect_err("another node has it");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::FailedPrecondition, "it is mounted on another node")
    );
    assert_eq!(kubelet.fake.state().elsewhere, 3, "one try");
    assert!(!fuse_mount::rows().expect("the table").iter().any(|row| row.dir == Path::new(&staged)));
    kubelet.stage(&volume, &staged).await.expect("staged, once the volume is free");
}

#[tokio::test]
async fn a_lost_mount_is_told_with_what_to_do_and_new_pods_get_a_live_one() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let staged = kubelet.path("staged");
    let [old, new] = ["pods/old", "pods/new"].map(|name| kubelet.path(name));
    kubelet.stage(&volume, &staged).await.expect("staged");
    kubelet.publish(&volume, [&staged, &old], writer()).await.expect("published");
    kubelet.fake.lose_mounts();
    let refused = kubelet.publish(&volume, [&staged, &old], writer()).await.expect_err("it is dead");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("Delete the pod"), "{refused}");
    kubelet.publish(&volume, [&staged, &new], writer()).await.expect("a new mount");
    assert!(fuse_mount::is_dead(Path::new(&old)) && !fuse_mount::is_dead(Path::new(&new)));
    kubelet.unpublish(&volume, &old).await.expect("unpublished");
    kubelet.unpublish(&volume, &new).await.expect("unpublished");
    kubelet.unstage(&volume, &staged).await.expect("unstaged");
}

#[tokio::test]
async fn kubelet_hears_of_a_loss_and_of_the_recovery_in_both_forms() {
    use volume_api::VolumeHealth::{Healthy, Lost};

    use crate::proto::csi::{NodeGetVolumeHealthRequest, VolumeHealthErrorType};
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let (volume_id, staged) = (kubelet.fake.volume("a", 1 << 20), kubelet.path("staged"));
    kubelet.stage(&volume_id, &staged).await.expect("staged");
    for (health, expected) in [(Lost, Some(VolumeHealthErrorType::DataLoss)), (Healthy, None)] {
        kubelet.fake.state().volumes.get_mut(&1).expect("there").health = health;
        let request = NodeGetVolumeStatsRequest {
            volume_id: volume_id.clone(),
            volume_path: staged.clone(),
            staging_target_path: String::new(),
        };
        let stats = kubelet.service.node_get_volume_stats(Request::new(request)).await.expect("found");
        let condition = stats.into_inner().volume_condition.expect("a condition");
        assert_eq!((condition.abnormal, condition.message), (expected.is_some(), health.describe(None)));
        let request = Request::new(NodeGetVolumeHealthRequest { volume_id: volume_id.clone() });
        let report = kubelet.service.node_get_volume_health(request).await.expect("found").into_inner();
        let report = report.volume_health.expect("a report");
        assert_eq!(
            (report.health_statuses.first().map(|entry| entry.status()), &report.volume_id),
            (expected, &volume_id)
        );
    }
    kubelet.unstage(&volume_id, &staged).await.expect("unstaged");
}

#[tokio::test]
async fn a_fenced_mount_is_told_and_ended_when_a_new_pod_comes() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let staged = kubelet.path("staged");
    let [old, new] = ["pods/old", "pods/new"].map(|name| kubelet.path(name));
    kubelet.stage(&volume, &staged).await.expect("staged");
    kubelet.publish(&volume, [&staged, &old], writer()).await.expect("published");
    kubelet.fake.state().volumes.get_mut(&1).expect("there").is_fenced = true;
    let refused = kubelet.publish(&volume, [&staged, &old], writer()).await.expect_err("it answers errors");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("lost contact with the cluster"), "{refused}");
    kubelet.publish(&volume, [&staged, &new], writer()).await.expect("a new mount");
    assert!(fuse_mount::is_dead(Path::new(&old)) && !fuse_mount::is_dead(Path::new(&new)));
    for path in [&old, &new] {
        kubelet.unpublish(&volume, path).await.expect("unpublished");
    }
    kubelet.unstage(&volume, &staged).await.expect("unstaged");
}

#[tokio::test]
async fn what_a_driver_left_that_ended_while_it_mounted_is_cleared_away() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let [left, staged, target] = ["left", "staged", "pods/a"].map(|name| kubelet.path(name));
    kubelet.stage(&volume, &staged).await.expect("staged");
    std::fs::create_dir(&left).expect("a directory");
    let served = fuse_mount::mount(Path::new(&left), "holdfast:b").expect("mounted");
    drop(served.device);
    assert!(fuse_mount::is_dead(Path::new(&left)));
    let clear = || crate::staged::clear_dead(&KubeletDir::open(kubelet.dir.path()).expect("opened"));
    clear().expect("cleared");
    let is_mounted = |path: &str| crate::table::ours(Path::new(path)).expect("the table").is_some();
    assert!(!is_mounted(&left) && is_mounted(&staged), "the other one is served");

    // A pod's own dead mount stays: the pod gets an error that says so.
    kubelet.publish(&volume, [&staged, &target], writer()).await.expect("published");
    kubelet.fake.lose_mounts();
    clear().expect("cleared");
    assert!(is_mounted(&staged) && is_mounted(&target));
}

#[tokio::test]
async fn what_others_have_mounted_is_left_alone() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let kubelet = Kubelet::start();
    let volume = kubelet.fake.volume("a", 1 << 20);
    let (staged, target) = (kubelet.path("staged"), kubelet.path("pods/a"));
    std::fs::create_dir(&target).expect("a directory");
    for path in [&staged, &target] {
        rustix::mount::mount("none", path.as_str(), "tmpfs", rustix::mount::MountFlags::empty(), None)
            .expect("mounted");
    }
    let before = kubelet.all();
    for refused in [
        kubelet.stage(&volume, &staged).await,
        kubelet.unstage(&volume, &staged).await,
        kubelet.publish(&volume, [&staged, &target], writer()).await,
        kubelet.unpublish(&volume, &target).await,
    ] {
        let refused = refused.expect_err("it is not ours");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("tmpfs"), "{refused}");
    }
    assert_eq!(kubelet.all(), before);
}
