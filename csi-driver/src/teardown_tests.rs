//! Unpublish and unstage when other mount namespaces have copies of a mount, and during outages.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use tonic::Code;
use volume_api::{ErrorCode, Refusal};

use super::{Kubelet, writer};
use crate::fake::dir_of;
use crate::table;

/// A volume that is staged, and published in one pod.
struct Used {
    kubelet: Kubelet,
    volume: String,
    staged: String,
    target: String,
}

impl Drop for Used {
    fn drop(&mut self) {
        let mut state = self.kubelet.fake.state();
        (state.is_cut_off, state.is_stopped) = (false, false);
    }
}

impl Used {
    async fn start() -> Option<Used> {
        if test_support::skip::unless_able_to_mount() {
            return None;
        }
        let kubelet = Kubelet::start();
        let volume = kubelet.fake.volume("a", 1 << 20);
        let (staged, target) = (kubelet.path("staged"), kubelet.path("pods/a"));
        kubelet.stage(&volume, &staged).await.expect("staged");
        kubelet.publish(&volume, [&staged, &target], writer()).await.expect("published");
        kubelet.fake.state().checks_mounts = true;
        Some(Used { kubelet, volume, staged, target })
    }

    async fn unpublish(&self) -> Result<(), tonic::Status> {
        in_time(self.kubelet.unpublish(&self.volume, &self.target)).await
    }

    async fn unstage(&self) -> Result<(), tonic::Status> {
        in_time(self.kubelet.unstage(&self.volume, &self.staged)).await
    }

    fn is_attached(&self) -> bool {
        dir_of(&self.kubelet.fake, &self.volume).is_some()
    }
}

/// Fails the test if `call` takes as long as the wait for a volume's turn.
async fn in_time<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(9), call).await.expect("the call hangs")
}

/// A process with private copies of all mounts, like a container that mounts the host's root.
struct Monitor(Child);

impl Monitor {
    fn start() -> Monitor {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation=private", "sh", "-c", "echo; exec cat"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare");
        let ready = BufReader::new(child.stdout.as_mut().expect("a pipe")).read_line(&mut String::new());
        assert_eq!(ready.expect("read"), 1, "unshare failed");
        Monitor(child)
    }

    fn has_mount(&self, dir: &str) -> bool {
        let table = std::fs::read_to_string(format!("/proc/{}/mountinfo", self.0.id())).expect("its table");
        table.lines().any(|row| row.split(' ').nth(4) == Some(dir))
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        self.0.wait().expect("ended");
    }
}

#[tokio::test]
async fn copies_in_another_mount_namespace_do_not_keep_a_volume_on_the_node() {
    let Some(used) = Used::start().await else { return };
    let monitor = Monitor::start();
    assert!(monitor.has_mount(&used.staged) && monitor.has_mount(&used.target));
    used.unpublish().await.expect("unpublished");
    used.unstage().await.expect("unstaged");
    assert!(!used.is_attached() && !monitor.has_mount(&used.staged) && !monitor.has_mount(&used.target));
    assert!(Path::new(&used.staged).is_dir(), "the directory belongs to kubelet");
}

#[tokio::test]
async fn an_interrupted_unstage_is_completed_by_the_next_call() {
    for restages in [false, true] {
        let Some(used) = Used::start().await else { return };
        let monitor = Monitor::start();
        used.unpublish().await.expect("unpublished");
        table::take_away(Path::new(&used.staged)).expect("unmounted");
        assert!(monitor.has_mount(&used.staged));
        if restages {
            used.kubelet.stage(&used.volume, &used.staged).await.expect("staged");
        } else {
            used.unstage().await.expect("unstaged");
        }
        assert!(!monitor.has_mount(&used.staged));
        // Interrupted between removing the directory and creating it again.
        table::take_away(Path::new(&used.staged)).expect("unmounted");
        std::fs::remove_dir(&used.staged).expect("removed");
        used.unstage().await.expect("unstaged");
        assert!(!used.is_attached());
    }
}

#[tokio::test]
async fn a_copy_that_is_in_use_is_served_until_it_is_closed() {
    let Some(used) = Used::start().await else { return };
    let monitor = Monitor::start();
    let copy = format!("/proc/{}/root{}", monitor.0.id(), used.staged);
    let open = rustix::fs::open(copy, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).expect("opened");
    used.unpublish().await.expect("unpublished");
    assert_eq!(used.unstage().await.expect_err("it is in use").code(), Code::FailedPrecondition);
    assert!(used.is_attached());
    drop(open);
    used.unstage().await.expect("unstaged");
    assert!(!used.is_attached());
}

#[tokio::test]
async fn an_idle_pod_terminates_while_the_metadata_is_unreachable() {
    let Some(used) = Used::start().await else { return };
    let Used { kubelet, volume, staged, target } = &used;
    kubelet.fake.state().is_cut_off = true;
    in_time(kubelet.publish(volume, [staged, target], writer())).await.expect("still published");
    assert_eq!(kubelet.fake.state().stalled, 1);
    used.unpublish().await.expect("unpublished");
    assert!(!Path::new(target).exists());
}

#[tokio::test]
async fn an_unpublish_cancels_a_publish_that_waits_for_the_metadata() {
    let Some(used) = Used::start().await else { return };
    let Used { kubelet, volume, staged, .. } = &used;
    kubelet.fake.state().is_cut_off = true;
    let new = kubelet.path("pods/new");
    let delete_both = async {
        while kubelet.fake.state().stalled == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        used.unpublish().await.expect("the old pod is unpublished");
        kubelet.unpublish(volume, &new).await.expect("the new pod is unpublished");
        kubelet.fake.state().is_cut_off = false;
    };
    let (published, ()) =
        tokio::join!(kubelet.publish(volume, [staged, &new], writer()), in_time(delete_both));
    assert_eq!(published.expect_err("cancelled").code(), Code::Aborted);
    assert!(!Path::new(&new).exists());
    used.unstage().await.expect("unstaged");
}

#[tokio::test]
async fn a_pod_waits_for_an_engine_to_flush_its_writes() {
    let Some(used) = Used::start().await else { return };
    used.kubelet.fake.state().is_stopped = true;
    for _ in 0..2 {
        assert_eq!(used.unpublish().await.expect_err("nothing is flushed").code(), Code::Unavailable);
    }
    used.kubelet.fake.state().is_stopped = false;
    used.unpublish().await.expect("unpublished");
    assert!(!Path::new(&used.target).exists() && used.is_attached());
}

#[tokio::test]
async fn a_pod_whose_mount_is_lost_terminates_without_an_engine() {
    let Some(used) = Used::start().await else { return };
    used.kubelet.fake.state().is_stopped = true;
    used.kubelet.fake.lose_mounts();
    used.unpublish().await.expect("unpublished");
}

#[tokio::test]
async fn a_pod_does_not_terminate_before_its_writes_are_durable() {
    let Some(used) = Used::start().await else { return };
    let refuse = |refusal| used.kubelet.fake.state().flush_refusal = refusal;
    refuse(Some(Refusal::new(ErrorCode::Later, "it has buffered writes")));
    for _ in 0..2 {
        let refused = used.unpublish().await.expect_err("nothing is flushed");
        assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "it has buffered writes"));
    }
    refuse(None);
    used.unpublish().await.expect("flushed");
    refuse(Some(Refusal::new(ErrorCode::Invalid, "cannot read the request")));
    used.unpublish().await.expect("an engine of release 0.1 does not know the request");
}
