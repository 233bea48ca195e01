//! Programs that rely on locks, through both mounts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use tooling::shell;

use super::{KILL_EVERY, Place, Test, WRITERS};
use crate::harness::served::Kills;
use crate::system::coherence::database;
use crate::system::semantics;

pub const ALL: &[Test] = &[
    ("locks are those of a local filesystem", local),
    ("SQLite with a rollback journal loses nothing through both while engines die", sqlite),
    ("scripts with flock take their turns through both while engines die", scripts),
];

/// Changes that a program makes before it is started anew.
const AT_ONCE: usize = 20;

/// What is promised of locks where a volume has one mount, asked of one that is shared.
fn local(place: &Place<'_>) -> anyhow::Result<()> {
    for (name, behaviour) in semantics::LOCKS {
        let dir = place.mounts[0].join(name);
        fs::create_dir(&dir).context("make the folder of a test")?;
        let elsewhere = dir.clone();
        let of_test = semantics::Place { dir, elsewhere, long: false, seed: place.run.seed };
        behaviour(&of_test).with_context(|| name.to_string())?;
    }
    Ok(())
}

/// Runs `change`, which makes [`AT_ONCE`] changes in a folder, on both mounts at once while engines are killed. How many were
/// made.
fn change(
    place: &Place<'_>,
    folder: &str,
    change: impl Fn(&Path) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<usize> {
    let until = Instant::now() + place.under_kills;
    let kills = Kills::begin(place.served.data(), KILL_EVERY);
    let made = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (dir, change) = (place.mounts[writer % 2].join(folder), &change);
                scope.spawn(move || -> anyhow::Result<usize> {
                    let mut made = 0;
                    while Instant::now() < until {
                        change(&dir)?;
                        made += AT_ONCE;
                    }
                    Ok(made)
                })
            })
            .collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer does not panic")).collect::<Vec<_>>()
    });
    let kills = kills.end()?;
    let made = made.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    println!("{made:?} changes over {kills} kills");
    ensure!(kills >= 3, "{kills} engines died, which is too few");
    Ok(made.into_iter().sum())
}

fn sqlite(place: &Place<'_>) -> anyhow::Result<()> {
    let folder = place.mounts[0].join("sqlite");
    fs::create_dir(&folder)?;
    database::create(&folder)?;
    let made = change(place, "sqlite", |dir| database::commit(dir, AT_ONCE))?;
    place.mounts.iter().try_for_each(|mount| database::check(&mount.join("sqlite"), made))
}

fn scripts(place: &Place<'_>) -> anyhow::Result<()> {
    let folder = place.mounts[0].join("scripts");
    fs::create_dir(&folder)?;
    fs::write(folder.join("count"), "0\n")?;
    let script = format!(
        "for i in $(seq {AT_ONCE}); do flock lock sh -c 'n=$(cat count) && echo $((n + 1)) > count' || exit 1; done"
    );
    let made = change(place, "scripts", |dir| {
        shell::read(Command::new("sh").args(["-c", &script]).current_dir(dir)).map(drop)
    })?;
    for mount in &place.mounts {
        let found = fs::read_to_string(mount.join("scripts/count"))?;
        ensure!(found == format!("{made}\n"), "{found:?} was counted after {made} changes");
    }
    Ok(())
}
