//! What a scrub detects, and where it resumes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::{Clock, SimClock, SystemClock};
use device::IoError;
use extents::memory::MemoryPlacement;
use extents::{Group, Slot};
use futures_util::FutureExt;
use meta_client::{MetaFuture, MetaService};
use namespace::{Answer, Envelope, Query, Reply};
use status::admin::AdminAnswer;
use status::scrub::{ScrubIntensity, ScrubPhase, ScrubRequest, ScrubStatus};
use store::FragmentStore;
use types::{GroupId, LayoutId, Nanos};

use super::gated::Gated;
use super::{Cluster, LEN, fragment};
use crate::{AbsenceTimeouts, Driver, Scrub, ScrubState, Scrubbed, Scrubbing};

fn scrub(cluster: &Cluster, state: ScrubState) -> Scrub {
    Scrub::new(cluster.placement(), cluster.service(), state)
}

async fn pass(scrub: &mut Scrub) {
    while scrub.step(77).await.expect("a step") != Scrubbed::Pass {}
}

#[tokio::test]
async fn rot_is_found_and_garbage_is_not_read() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let (good, bad, unnamed) = (mount.seal().await, mount.seal().await, mount.seal().await);
    mount.file("good", &good).await;
    mount.file("bad", &bad).await;
    let mut scrub = scrub(&cluster, ScrubState::default());
    let mut most = (0, 0);
    while scrub.step(77).await.expect("a step") != Scrubbed::Pass {
        most = most.max((scrub.state().fragments, scrub.state().bytes));
    }
    assert_eq!(most, (2, 2 * LEN as u64));
    assert_eq!((scrub.state().passes, scrub.state().last_pass, scrub.state().bad_in_pass), (1, Some(77), 0));
    for extent in [&bad, &unnamed] {
        let at = cluster.groups.iter().position(|group| group.id == extent.group).expect("its group");
        cluster.stores[at].rot(fragment(extent.group, extent), 5000);
    }
    pass(&mut scrub).await;
    assert_eq!(scrub.state().bad_in_pass, 1);
    pass(&mut scrub).await;
    assert_eq!((scrub.state().passes, scrub.state().bad_in_pass), (3, 1), "it is found in every pass");
}

#[tokio::test]
async fn a_pass_goes_on_after_a_restart_and_reads_each_byte_once() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for n in 0..300 {
        mount.file(&format!("f{n}"), &mount.seal().await).await;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("scrub.json");
    let mut read = 0;
    for _ in 0..100 {
        let mut scrub = scrub(&cluster, ScrubState::load(&path));
        let before = scrub.state().fragments;
        let step = scrub.step(5).await.expect("a step");
        read += scrub.state().fragments.saturating_sub(before);
        scrub.state().save(&path).expect("saved");
        if step == Scrubbed::Pass {
            break;
        }
    }
    assert_eq!((read, ScrubState::load(&path).passes), (300, 1));
    std::fs::write(&path, "no state").expect("written");
    assert_eq!(ScrubState::load(&path), ScrubState::default());
}

#[tokio::test]
async fn all_disks_are_read_at_once_and_a_stalled_one_delays_no_other() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for n in 0..300 {
        mount.file(&format!("f{n}"), &mount.seal().await).await;
    }
    let (mut groups, stalled) = (cluster.groups.clone(), Gated::new(Arc::clone(&cluster.stores[0]), true));
    groups[0].slots[0].store = Some(stalled.clone());
    let mut scrub = Scrub::new(MemoryPlacement::of(groups), cluster.service(), ScrubState::default());
    for _ in 0..100 {
        let step = scrub.step(77).now_or_never();
        assert_ne!(step, Some(Ok(Scrubbed::Pass)));
    }
    let other = cluster.stores[1].fragments() as u64;
    assert!(other > 0 && stalled.begun.load(Ordering::Relaxed) == 1);
    assert_eq!(scrub.state().fragments, other);
    stalled.permits.add_permits(300);
    pass(&mut scrub).await;
    assert_eq!(stalled.begun.load(Ordering::Relaxed), cluster.stores[0].fragments());
}

#[tokio::test]
async fn a_failing_disk_is_retried_at_the_end_and_holds_up_no_other() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for (n, group) in cluster.groups.iter().enumerate() {
        // With the other disk broken, the extent goes into this group.
        cluster.stores[1 - n].set_broken(true);
        let extent = mount.seal().await;
        cluster.stores[1 - n].set_broken(false);
        mount.file(&format!("f{n}"), &extent).await;
        cluster.stores[n].rot(fragment(group.id, &extent), 5000);
    }
    let mut scrub = scrub(&cluster, ScrubState::default());
    cluster.stores[0].set_broken(true);
    pass(&mut scrub).await;
    assert_eq!((scrub.state().bad_in_pass, scrub.state().skipped_disks), (1, 1));
    while !scrub.state().cursors.values().any(Option::is_none) {
        assert_ne!(scrub.step(77).await.expect("a step"), Scrubbed::Pass);
    }
    cluster.stores[0].set_broken(false);
    pass(&mut scrub).await;
    assert_eq!((scrub.state().bad_in_pass, scrub.state().skipped_disks), (2, 0));
    cluster.stores[0].fail_reads(Some(IoError::Gone));
    pass(&mut scrub).await;
    assert_eq!((scrub.state().bad_in_pass, scrub.state().skipped_disks), (1, 1));
}

#[tokio::test]
async fn groups_may_disappear_and_have_any_id() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for n in 0..3 {
        let extent = mount.extents.seal(&vec![1; 1 << 20]).await.expect("sealed");
        mount.file(&format!("f{n}"), &extent).await;
    }
    let placement = MemoryPlacement::of(cluster.groups.clone());
    let mut scrub = Scrub::new(placement.clone(), cluster.service(), ScrubState::default());
    while scrub.state().fragments == 0 {
        assert_ne!(scrub.step(77).await.expect("a step"), Scrubbed::Pass);
    }
    let slots: Vec<Slot> = cluster.groups[0].slots.clone();
    placement.set(vec![Group { id: GroupId(u32::MAX), slots, ..cluster.groups[0].clone() }]);
    pass(&mut scrub).await;
    assert_eq!((scrub.state().passes, scrub.state().bad_in_pass), (1, 0));
}

/// Relocates every extent just after its row was read for the first time.
struct Relocating {
    cluster: Arc<Cluster>,
    moved: AtomicBool,
}

impl MetaService for Relocating {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.cluster.service.call(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let (answer, cluster) = (self.cluster.service.read(query), Arc::clone(&self.cluster));
        let moved = self.moved.swap(true, Ordering::Relaxed);
        Box::pin(async move {
            let Answer::Extents(mut rows) = answer.await? else { panic!("no extents") };
            for row in &mut rows {
                for store in &cluster.stores {
                    store.delete(vec![fragment(row.group, row)]).await.expect("deleted");
                }
                row.layout = LayoutId(row.layout.0 + u32::from(moved));
            }
            Ok(Answer::Extents(rows))
        })
    }
}

#[tokio::test]
async fn a_relocated_extent_is_not_a_bad_copy() {
    let cluster = Arc::new(Cluster::new().await);
    let mount = cluster.mount().await;
    mount.file("file", &mount.seal().await).await;
    let service = Arc::new(Relocating { cluster: Arc::clone(&cluster), moved: AtomicBool::new(false) });
    let mut scrub = Scrub::new(cluster.placement(), service, ScrubState::default());
    pass(&mut scrub).await;
    assert_eq!((cluster.fragments(), scrub.state().bad_in_pass), (0, 0));
}

/// Starts the task with a new driver, as a restart or a new leader does.
async fn start(cluster: &Cluster, clock: Arc<dyn Clock>, path: &Path) -> (Scrubbing, Arc<Driver>) {
    let (driver, _) = cluster.driver(1).await;
    (Scrubbing::start(Arc::clone(&driver), cluster.service(), clock, path.to_path_buf(), 7), driver)
}

async fn passes(running: &Scrubbing, passes: u64) {
    let deadline = std::time::Instant::now() + Duration::from_secs(20);
    while running.state().passes < passes {
        assert!(std::time::Instant::now() < deadline, "pass {passes} was not finished");
        tokio::task::yield_now().await;
    }
}

async fn ask(running: &Scrubbing, request: ScrubRequest) -> ScrubStatus {
    match running.control().handle("ada", request).await {
        AdminAnswer::Scrub(status) => status,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn the_task_scrubs_rests_and_leaves_its_state() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    mount.file("file", &mount.seal().await).await;
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("scrub.json");
    for _ in 0..2 {
        let (running, driver) = start(&cluster, Arc::new(SystemClock::new()), &path).await;
        passes(&running, 1).await;
        assert_eq!(ask(&running, ScrubRequest::Resume).await.state, ScrubPhase::Idle);
        running.stop().await;
        assert_eq!(ScrubState::load(&path).passes, 1, "the next one is due in a week");
        assert_eq!(driver.level(), 0, "a request that changes nothing keeps the level");
    }
}

#[tokio::test]
async fn settings_and_progress_move_into_the_metadata_and_reach_the_next_leader() {
    let cluster = Cluster::new().await;
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("scrub.json");
    ScrubState { passes: 4, ..ScrubState::default() }.save(&path).expect("saved");
    let (running, _) = start(&cluster, Arc::new(SystemClock::new()), &path).await;
    passes(&running, 5).await;
    let set =
        ScrubRequest::Set { period_days: Some(30), window: None, intensity: Some(ScrubIntensity::High) };
    ask(&running, set.clone()).await;
    ask(&running, set).await;
    ask(&running, ScrubRequest::Start).await;
    passes(&running, 6).await;
    ask(&running, ScrubRequest::Pause).await;
    let refused = running.control().handle("ada", ScrubRequest::Start).await;
    assert!(matches!(refused, AdminAnswer::Refused { .. }), "{refused:?}");
    running.stop().await;
    assert!(!path.exists(), "the file was imported");

    let (running, _) = start(&cluster, Arc::new(SystemClock::new()), &path).await;
    let status = ask(&running, ScrubRequest::Show).await;
    assert_eq!((status.state, status.period_days, status.progress.passes), (ScrubPhase::Paused, 30, 6));
    let history: Vec<String> =
        status.history.iter().map(|event| format!("{}: {}", event.by, event.action)).collect();
    assert_eq!(history, ["ada: period set to 30 days, intensity set to high", "ada: started", "ada: paused"]);
    let default = ScrubRequest::Set { period_days: Some(0), window: None, intensity: None };
    assert_eq!(ask(&running, default).await.period_days, 7);
    running.stop().await;
}

#[tokio::test]
async fn a_new_leader_finishes_no_pass_before_it_has_heard_of_the_disks() {
    let cluster = Cluster::new().await;
    let folder = tempfile::tempdir().expect("a folder");
    let clock = SimClock::new(Nanos(0));
    let time: Arc<dyn Clock> = Arc::new(clock.clone());
    // The driver's own clock stands still, so it gives up no disk.
    let frozen = Arc::new(SimClock::new(Nanos(0)));
    let driver = Driver::without_disks(cluster.service(), frozen, AbsenceTimeouts::default(), 1).await;
    let (driver, _) = driver.expect("a driver");
    let running =
        Scrubbing::start(Arc::clone(&driver), cluster.service(), time, folder.path().join("scrub.json"), 7);
    for (n, minutes) in [30, 35].into_iter().enumerate() {
        while clock.elapsed() < Duration::from_secs(minutes * 60) {
            tokio::task::yield_now().await;
        }
        let status = ask(&running, ScrubRequest::Show).await;
        assert_eq!((status.state, status.progress.passes), (ScrubPhase::Waiting, 0));
        let (disk, store) = (cluster.groups[n].slots[0].disk, Arc::clone(&cluster.stores[n]));
        driver.arrived(disk, &format!("node-{n}"), store).await.expect("arrived");
    }
    passes(&running, 1).await;
    assert_eq!(running.state().skipped_disks, 0);
    running.stop().await;
}

#[tokio::test]
async fn the_end_of_a_pass_waits_ten_minutes_for_a_disk_that_fails_its_calls() {
    for (back_after_minutes, skipped) in [(5, 0), (15, 1)] {
        let cluster = Cluster::new().await;
        let mount = cluster.mount().await;
        let extent = mount.seal().await;
        mount.file("file", &extent).await;
        let at = cluster.groups.iter().position(|group| group.id == extent.group).expect("its group");
        cluster.stores[at].fail_reads(Some(IoError::Gone));
        let (folder, clock) = (tempfile::tempdir().expect("a folder"), SimClock::new(Nanos(0)));
        let (running, _) = start(&cluster, Arc::new(clock.clone()), &folder.path().join("scrub.json")).await;
        while clock.elapsed() < Duration::from_secs(back_after_minutes * 60) {
            tokio::task::yield_now().await;
        }
        cluster.stores[at].fail_reads(None);
        passes(&running, 1).await;
        assert_eq!(running.state().skipped_disks, skipped, "back after {back_after_minutes} minutes");
        running.stop().await;
    }
}

#[tokio::test]
async fn a_bad_copy_is_saved_long_before_the_rest_of_the_progress() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for n in 0..2 {
        // With the other disk broken, the extent goes onto this one.
        cluster.stores[1 - n].set_broken(true);
        let extent = mount.seal().await;
        cluster.stores[1 - n].set_broken(false);
        mount.file(&format!("f{n}"), &extent).await;
        cluster.stores[n].rot(fragment(extent.group, &extent), 5000);
    }
    // This keeps the pass from ending, which would save it too.
    cluster.stores[1].fail_reads(Some(IoError::Gone));
    let (folder, clock) = (tempfile::tempdir().expect("a folder"), SimClock::new(Nanos(0)));
    let path = folder.path().join("scrub.json");
    let (running, _) = start(&cluster, Arc::new(clock.clone()), &path).await;
    while running.state().bad_in_pass == 0 {
        tokio::task::yield_now().await;
    }
    let found_at = clock.elapsed();
    while ScrubState::load(&path).bad_in_pass == 0 {
        assert!(clock.elapsed() < found_at + Duration::from_secs(10), "a crash would forget it");
        tokio::task::yield_now().await;
    }
    running.stop().await;
}

/// The last pass ended in the future, so how long ago that was is unknown.
#[tokio::test]
async fn a_clock_that_was_wrong_keeps_no_pass_away() {
    let cluster = Cluster::new().await;
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("scrub.json");
    let year = 365 * 86_400;
    ScrubState { passes: 1, last_pass: Some(30 * year), ..ScrubState::default() }.save(&path).expect("saved");
    let clock = SimClock::new(Nanos::from_parts(29 * year as i64, 0));
    let (running, _) = start(&cluster, Arc::new(clock.clone()), &path).await;
    while running.state().passes == 1 {
        assert!(clock.elapsed() < Duration::from_secs(7 * 86_400), "no pass began");
        tokio::task::yield_now().await;
    }
    running.stop().await;
}
