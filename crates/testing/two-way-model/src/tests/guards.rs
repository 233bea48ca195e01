//! What is refused, and how the sites recover when their states no longer fit.

use namespace::{Command, Reply, SnapshotChange, SnapshotId};
use two_way::algorithm::{Error, control};
use types::Errno;

use super::{play_until_seen, with_bug};
use crate::cluster::VOLUME;
use crate::history::small_tree;
use crate::world::finish;

#[test]
fn nothing_takes_the_base_away_or_bypasses_the_merge() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    let cluster = &mut world.state().sites[0];
    let base = SnapshotId { volume: VOLUME, number: cluster.snapshots()[0].number };
    for command in [
        Command::Snapshot(SnapshotChange::Delete(base)),
        Command::Snapshot(SnapshotChange::Create {
            name: b"two-way-9".into(),
            volumes: vec![(VOLUME, true)],
        }),
        Command::Snapshot(SnapshotChange::Rollback { to: base, saved_as: b"saved".into() }),
        Command::Snapshot(SnapshotChange::Trash { volume: VOLUME, seconds: 1 }),
        Command::DeleteVolume { volume: VOLUME },
        Command::OpenSession { volume: VOLUME, node: 1, incarnation: 1 },
    ] {
        assert_eq!(cluster.run(command.clone()), Reply::Failed(Errno::EMEDIUMTYPE), "{command:?}");
    }
    let dir = cluster.stat("d").expect("it was created").ino;
    assert_eq!(
        cluster.call(Command::SetQuota { dir, bytes: Some(1), inodes: None }),
        Reply::Failed(Errno::EOPNOTSUPP)
    );
    Ok(())
}

#[test]
fn a_site_from_a_backup_needs_a_resync_which_loses_nothing() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    let backup = world.state().sites[1].clone();
    world.script("west put n 1; west put g 2")?;
    world.converge()?;
    world.state().sites[1] = backup;
    world.script("west put m 3")?;
    for site in 0..2 {
        assert_eq!((0..3).find_map(|_| world.turn().err()), Some(Error::Diverged));
        finish(control::resync(&world.leader(site)))?;
    }
    world.converge()?;
    assert_eq!(world.conflicts(0)?.len(), 1, "only g differs");
    Ok(())
}

#[test]
fn no_response_corrupts_the_volume_or_keeps_a_turn_from_ending() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), small_tree()?);
    start.script("east mkdir n; east mv d n/d; east write g 4000 200; east symlink s; east ln g h; east chown g; east rm e")?;
    start.turn()?;
    play_until_seen(400, &["refused"], |seeds, counts| {
        for seed in seeds {
            let world = start.fork();
            world.state().random = random::Random::new(seed);
            world.state().faults.garbage = 500;
            let outcome = world.turn();
            assert_ne!(outcome, Err(Error::Refused("the turn does not end".into())), "seed {seed}");
            *counts.entry("refused").or_default() +=
                u64::from(matches!(outcome, Err(Error::Malformed(why)) if why != "undecodable"));
            world.state().sites[1].fsck()?;
        }
        Ok(())
    })
}
