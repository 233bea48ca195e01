//! Events that change where data should lie, and what an administrator does afterwards.

use std::sync::Arc;

use namespace::{Command, Reply};
use status::admin::{AdminAnswer, AdminRequest, JobState};
use status::modify::ModifyVolume;
use store::Temperature;
use types::{DeviceClass, VolumeId, VolumeOptions};

use super::controls::{CLASSES, COOLING, NEAR};
use super::leader::{admin, elect};
use super::mount::Mount;
use super::operations::{run_job, uuid};
use super::setup;
use super::world::{State, World};

/// Changes options of a volume, and waits for the job. `None` if the change is refused.
pub(super) async fn modify(world: &World, volume: &str, changes: &[(&str, &str)]) -> Option<JobState> {
    let changes = changes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    run_job(world, AdminRequest::ModifyVolume(ModifyVolume::new(volume, changes))).await
}

/// Gives any volume any value of an option, also one that must be refused.
pub(super) async fn change_placement(world: Arc<World>) {
    let (volume, option, value) = world.with(|state| {
        let at = state.random.below(state.volumes.len() as u64) as usize;
        let node = state.pick_node().map_or("none".into(), |node| state.nodes[node].name.clone());
        // A strict volume that has lost its disks could be given another node, which the model does not follow.
        let node = state
            .controls
            .pinned
            .get(&state.volumes[at].0)
            .map_or(node, |own| state.nodes[*own].name.clone());
        let (option, value) = state.random.pick(&[
            (VolumeOptions::DEVICE_CLASS, "ssd"),
            (VolumeOptions::DEVICE_CLASS, "hdd"),
            (VolumeOptions::DEVICE_CLASS, "hdd"),
            (VolumeOptions::DEVICE_CLASS, "any"),
            (VolumeOptions::COLD_DEVICE_CLASS, "hdd"),
            (VolumeOptions::COLD_DEVICE_CLASS, "none"),
            (VolumeOptions::LOCALITY, "none"),
            (VolumeOptions::LOCALITY, "preferred"),
            (VolumeOptions::LOCALITY, "strict"),
            (VolumeOptions::SPREAD, "narrow"),
            (VolumeOptions::SPREAD, "wide"),
            (VolumeOptions::NODE, &node),
        ]);
        (state.volumes[at].1.clone(), option, value.to_owned())
    });
    tracing::info!(volume, option, value, "a change of placement");
    let answer = modify(&world, &volume, &[(option, &value)]).await;
    world.state().count(if answer.is_some() { "placement changes" } else { "placement changes refused" });
}

/// Overrides the class of a disk that may hold data of its old class.
pub(super) async fn reclassify(world: Arc<World>) {
    let Some(disk) = world.with(State::pick_disk) else { return };
    let class = CLASSES[usize::from(world.state().disks[disk].class == Some(CLASSES[0]))];
    if matches!(set_class(&world, disk, class).await, AdminAnswer::Done) {
        let mut state = world.state();
        state.event("disks reclassified", (disk, class));
        (state.disks[disk].class, state.disks[disk].is_reclassified) = (Some(class), true);
    }
}

async fn set_class(world: &World, disk: usize, class: DeviceClass) -> AdminAnswer {
    admin(world, AdminRequest::SetDiskClass { disk: uuid(world, disk), class: class.to_string() }).await
}

/// Mounts a volume on another node. The old mount's writes that are in flight are abandoned.
pub(super) fn remount(world: &Arc<World>, volume: VolumeId, node: usize) {
    world.state().controls.mounted_on.insert(volume, node);
    setup::start_writers(world, &[Mount::open(world, volume)]);
}

/// The pod of the preferred volume moves, sometimes again before its data has followed.
pub(super) async fn move_pod(world: Arc<World>) {
    for _ in 0..=world.below(2) {
        let Some(node) = world.with(State::pick_node) else { return };
        world.state().event("pods moved", node);
        let volume = world.state().volume(NEAR);
        remount(&world, volume, node);
        world.pause(1_000..12_000).await;
    }
}

/// Data turns cold, and then hot. Tiering looks at it once an hour and after an election, so there is one each time.
pub(super) async fn change_temperatures(world: Arc<World>) {
    for temperature in [Temperature::Cold, Temperature::Hot] {
        world.with(|state| {
            state.event("temperature changes", temperature);
            for file in state.model.files_of(state.volume(COOLING)) {
                if state.random.percent(70) {
                    state.controls.temperatures.insert(file.row.id, temperature);
                }
            }
        });
        elect(&world);
        world.pause(2_000..10_000).await;
    }
}

/// Does what placement needs from an administrator during a recovery.
///
/// A lost strict volume is deleted only once all events are over, which shows that none of them waits for it.
pub(super) async fn look_after(world: &Arc<World>, are_events_over: bool) {
    world.with(State::make_room_for_strict_volumes);
    if are_events_over {
        world.with(State::delete_lost_strict_volumes);
    }
    // A restore forgets overrides that are newer than its backup.
    let (driver, disks) = (world.driver().await, world.state().disks.len());
    for at in (0..disks).filter(|_| world.state().restores > 0) {
        let (id, class, is_overridden) = world.with(|state| {
            let disk = &state.disks[at];
            (disk.id, disk.class, disk.is_reclassified && !disk.is_destroyed)
        });
        if let Some(class) = class.filter(|class| is_overridden && driver.class_of(id) != Some(*class)) {
            set_class(world, at, class).await;
        }
    }
    // It forgets newer zones too, and in stretch mode a node without a zone gets no data.
    if world.with(|state| state.restores > 0 && state.controls.has_sites) {
        for known in driver.report().nodes.into_iter().filter(|node| node.zone.is_empty()) {
            let node = world.with(|state| state.nodes.iter().position(|node| node.name == known.name));
            if let Some(node) = node {
                setup::announce(world, node).await;
            }
        }
    }
}

impl State {
    fn delete_lost_strict_volumes(&mut self) {
        for (volume, node) in self.controls.pinned.clone() {
            if !self.nodes[node].is_destroyed {
                continue;
            }
            self.event("lost strict volumes deleted", volume);
            self.unmount(volume);
            self.volumes.retain(|(id, _)| *id != volume);
            self.controls.pinned.remove(&volume);
            self.model.files.retain(|_, file| file.row.id.volume != volume);
            assert_eq!(self.run(Command::DeleteVolume { volume }), Reply::Done, "cannot delete a volume");
            while matches!(self.run(Command::Reclaim { volume, steps: 1000 }), Reply::Left(1..)) {}
        }
    }
}
