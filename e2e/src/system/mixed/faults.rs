//! Faults, and the procedures of the manual that follow them. Each proves that it has happened.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use random::content;
use status::DiskState;
use status::admin::JobKind;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files::{self, Spot};
use super::model::{Condition, Model, Place, State, directory_of};
use super::placement::any_agent;
use super::reports::{Listing, Precision, fsck};
use super::servers;
use super::volumes::tolerated;
use super::world::{METADATA, World, agent};
use super::{audit, outage};
use crate::harness::wait::until;
use crate::system::shared::nodes::target;

/// A sync that takes longer than this while all agents are frozen waits for the disks.
const LOGGED_WITHIN: Duration = Duration::from_secs(20);

/// Kills the client while a small synced write is only in the intent log. The agents are frozen meanwhile, which proves that.
pub fn crash_client(world: &mut World) -> Played {
    let mut all = Vec::new();
    for name in world.usable() {
        let volume = &world.model.volumes[&name];
        let can_log = |file: &u32| {
            let file = &volume.tree.files[file];
            !volume.is_encrypted && file.bytes.len() > 8_192 && file.condition == Condition::Intact
        };
        all.extend(
            volume
                .tree
                .names
                .iter()
                .filter(|(_, file)| can_log(file))
                .map(|(path, _)| (name.clone(), path.clone())),
        );
    }
    let Some((volume, path)) = world.choose(all) else { return Ok(Skipped) };
    let spot = Spot::new(world, &volume, &path)?;
    let size = spot.file(world).bytes.len();
    let (at, new) = (world.below(size), content(world.random.draw(), 1 + world.below(6_000)));
    world.note(format_args!("write {} bytes at {at} of {spot}, sync, and kill the client", new.len()));
    world.sync()?;
    spot.file(world).write(at, &new);
    let (file, agents) = (files::open(&spot.on_disk())?, world.agents.clone());
    agents.iter().try_for_each(|number| world.lab.freeze(&agent(*number)?))?;
    let is_logged = std::thread::scope(|scope| {
        let sync = scope.spawn(|| file.write_all_at(&new, at as u64).and_then(|()| file.sync_data()));
        let is_logged = until(LOGGED_WITHIN, "synced", || Ok(sync.is_finished())).is_ok();
        let killed = if is_logged { world.kill_client() } else { Ok(()) };
        agents.iter().try_for_each(|number| world.lab.thaw(&agent(*number)?))?;
        sync.join().ok().context("the writer panicked")?.context("sync a small write")?;
        killed.map(|()| is_logged)
    })?;
    drop(file);
    world.await_agents()?;
    if !is_logged {
        return Ok(Skipped);
    }
    world.model.volume(&volume).has_logged_writes = true;
    world.count("crashes with a logged write", 1);
    world.evict_sessions().map(|()| Done)
}

/// The client keeps its buffered writes.
pub fn crash_metadata(world: &mut World) -> Played {
    files::overwrite(world)?;
    let before = world.status()?.pid;
    world.note("kill the metadata service");
    world.lab.kill(&target("leader")?)?;
    world.await_agents()?;
    ensure!(world.status()?.pid != before, "the metadata service has survived");
    Ok(Done)
}

/// New files are written while the node is away, so it has something to catch up with.
pub fn crash_agent(world: &mut World) -> Played {
    let number = any_agent(world);
    outage::begin(world, &[number])?;
    (0..2).try_for_each(|_| files::create(world).map(drop))?;
    world.sync()?;
    outage::end(world, &[number]).map(|()| Done)
}

/// How many lost nodes each file must survive, by its place and number.
///
/// A present file gets what `policy get` shows for its path, unless a conversion is running or the manual makes an exception. All
/// others get the weakest policy that their data can have had. If `policy get` has counted more copies, that count is binding.
pub fn promises(world: &World) -> anyhow::Result<BTreeMap<(Place, u32), usize>> {
    let began = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let is_converting = world.active_jobs()?.iter().any(|job| job.kind == JobKind::Redundancy);
    let mut policies = BTreeMap::new();
    for name in world.model.names(|volume| volume.state == State::Live && !is_converting) {
        policies.insert(name.clone(), world.policy(&name)?);
    }
    let mut promises = BTreeMap::new();
    for place in world.model.places() {
        let (tree, policy) = (world.model.tree(&place).context("find a tree")?, policies.get(&place.volume));
        let stored =
            policy.map(|policy| &policy.stored).filter(|stored| stored["checked_at"].as_u64() >= Some(began));
        let counted =
            stored.and_then(|stored| stored["fewest_copies"].as_u64()).unwrap_or(0).saturating_sub(1);
        let least = world.weakest[&world.model.volumes[&place.volume].family].max(counted as usize);
        for (path, number) in &tree.names {
            let mut promise = least;
            if let Some(policy) =
                policy.filter(|_| place.snapshot.is_none() && tree.files[number].follows_policy)
            {
                let rule = policy.paths.iter().find(|rule| rule.path == directory_of(path));
                let redundancy = rule.and_then(|rule| rule.redundancy.as_ref()).unwrap_or(&policy.redundancy);
                promise = promise.max(tolerated(redundancy)?);
            }
            let known = promises.entry((place.clone(), *number)).or_insert(promise);
            *known = promise.min(*known);
        }
    }
    Ok(promises)
}

/// Chooses different storage nodes.
pub fn victims(world: &mut World, count: usize) -> Vec<u8> {
    let mut agents = world.agents.clone();
    (0..count).map(|_| agents.remove(world.below(agents.len()))).collect()
}

/// Destroys one disk or two, usually after all conversions have ended.
pub fn destroy(world: &mut World) -> Played {
    let count = 1 + world.below(2);
    let victims = victims(world, count);
    if world.random.percent(70) {
        world.await_jobs()?;
    }
    destroy_disks(world, &victims)
}

/// The first disk has the only copy of the first files, until something moves them.
pub fn destroy_oldest(world: &mut World) -> Played {
    destroy_disks(world, &[world.agents[0]])
}

/// Destroys disks at the same moment, and follows "When the last copy is lost" in the manual.
pub fn destroy_disks(world: &mut World, victims: &[u8]) -> Played {
    // Otherwise deduplication could change what is lost between the reports and the audit.
    world.unmount()?;
    world.await_copies()?;
    let promises = promises(world)?;
    let disks = victims.iter().map(|number| world.disk(*number)).collect::<anyhow::Result<Vec<_>>>()?;
    victims.iter().try_for_each(|number| world.erase(*number))?;
    victims.iter().try_for_each(|number| world.add_peer_of(*number))?;
    world.count("destroyed disks", victims.len());
    world.worst_loss = world.worst_loss.max(victims.len());

    let mut listings =
        vec![Listing::of_json("fsck before `disk fail`", &fsck(world)?, Precision::Provisional)];
    let mut has_accepted = false;
    for disk in &disks {
        let rehearsal = world.output_on(METADATA, &format!("disk fail {disk} --dry-run --json"))?;
        let rehearsal = serde_json::from_slice(&rehearsal.stdout).unwrap_or_default();
        listings.push(Listing::of_json("disk fail --dry-run", &rehearsal, Precision::UpperBound));
        if world.attempt(&format!("disk fail {disk}"))?.is_none() {
            let printed = world.run(&format!("disk fail {disk} --accept-data-loss"))?;
            listings.push(Listing::of_text("disk fail --accept-data-loss", &printed, Precision::Provisional));
            has_accepted = true;
        }
    }
    // A `disk fail` that succeeds without the flag says that nothing is lost.
    world.model.update(|place, number, file| {
        if has_accepted && promises[&(place.clone(), number)] < victims.len() {
            file.expose();
        }
    });
    if let Some(backup) = &mut world.backup {
        let weak = backup.names(|volume| world.weakest[&volume.family] < victims.len());
        backup.update(|place, _, file| {
            if weak.contains(&place.volume) {
                file.expose();
            }
        });
    }
    world.await_copies()?;
    audit::audit_with(world, listings)
}

fn backup_file(world: &World) -> String {
    world.dir.join("metadata.backup").display().to_string()
}

pub fn back_up(world: &mut World) -> Played {
    world.sync()?;
    world.run(&format!("metadata backup {}", backup_file(world)))?;
    world.backup = Some(world.model.clone());
    Ok(Done)
}

/// The backup can still be restored, but without its protection any of its files may have lost data.
pub fn release_backup(world: &mut World) -> Played {
    let Some(backup) = &mut world.backup else { return Ok(Skipped) };
    backup.update(|_, _, file| file.expose());
    world.run("metadata release --all").map(|_| Done)
}

/// Loses the metadata, and follows "Restore on several machines" in the manual.
pub fn restore(world: &mut World) -> Played {
    let Some(backup) = world.backup.take() else { return Ok(Skipped) };
    world.unmount()?;
    for name in servers::all(world) {
        world.lab.stop(&target(&name)?)?;
        world.lab.wipe(&target(&name)?)?;
    }
    world.run_offline(&format!("metadata restore {}", backup_file(world)))?;
    world.count("restores", 1);
    start_restored(world, backup)
}

/// Makes the first replica the only one, with the partitions of one server of the second set. The cluster searches its disks as after a restore.
pub fn recover(world: &mut World) -> Played {
    world.unmount()?;
    let (all, mut line) = (servers::all(world), "metadata recover --give-up-others".to_owned());
    all.iter().try_for_each(|name| world.lab.stop(&target(name)?))?;
    if world.has_sets {
        line += &format!(" --partitions-from {}", world.lab.data("metadata-4")?.display());
    }
    world.run_offline(&line)?;
    all[1..].iter().try_for_each(|name| world.lab.wipe(&target(name)?))?;
    start_restored(world, world.model.clone())
}

fn start_restored(world: &mut World, model: Model) -> Played {
    world.model = model;
    servers::all(world).iter().try_for_each(|name| world.lab.resume(&target(name)?))?;
    world.await_agents()?;
    if world.has_sets {
        servers::spread(world)?;
    }
    world.evict_sessions()?;
    // The backup knows disks that are gone by now.
    for disk in world.status()?.disks.iter().filter(|disk| disk.state == DiskState::Away) {
        let line = format!("disk fail {} --accept-data-loss", disk.uuid);
        world.note(&line);
        world.eventually(|| world.ask(&line))?;
    }
    world.eventually(|| {
        let job = world.active_jobs()?.into_iter().find(|job| job.kind == JobKind::Restore);
        ensure!(job.is_none(), "the search of the disks has not ended: {job:?}");
        Ok(())
    })?;
    world.await_copies()?;
    audit::audit(world)
}
