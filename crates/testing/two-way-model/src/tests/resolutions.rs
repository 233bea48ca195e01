//! Who can see a loser, and what resolving a conflict does.

use namespace::two_way::{Attributes, Step, TwoWayChange};
use namespace::{ACCESS_ACL, Answer, Command, Query};
use two_way::algorithm::conflicts::{self, Keep};
use two_way::algorithm::{CONFLICTS_DIRECTORY, Error};

use super::with_bug;
use crate::calls::USERS;
use crate::cluster::VOLUME;
use crate::history::small_tree;
use crate::world::{World, finish};

/// The small tree after `common` at both sites, and then `apart`. Both sites have the result, and `merger` merged it.
fn after(common: &str, apart: &str, merger: usize) -> anyhow::Result<World> {
    let world = small_tree()?;
    world.script(common)?;
    world.converge()?;
    while world.turn()?.0 != merger {}
    world.script(apart)?;
    world.converge()?;
    Ok(world)
}

fn resolve(world: &World, site: usize, keep: Keep) -> Result<(), Error> {
    let (id, before) = (finish(conflicts::list(&world.leader(site), 0, 1))?.0[0].id, world.tree(site));
    let outcome = finish(conflicts::resolve(&world.leader(site), id, keep));
    let after = world.tree(site);
    assert!(outcome.is_ok() || after == before, "a refusal has changed files");
    world.state().versions.discard(&before, &after);
    outcome.map(drop)
}

fn read(world: &World, path: &str) -> Option<String> {
    let cluster = &world.state().sites[0];
    cluster.stat(path).map(|attr| cluster.read(&attr).escape_ascii().to_string())
}

/// Whether a user who is in these groups can read a file at both sites.
fn can_read(world: &World, path: &str, user: u32, groups: &[u32]) -> bool {
    let mut steps = path.match_indices('/').map(|(end, _)| (&path[..end], 1)).chain([(path, 4)]);
    steps.all(|(path, wanted)| {
        world.state().sites.iter().all(|cluster| {
            let attr = cluster.stat(path).expect(path);
            let acl = match cluster.ask(&Query::GetXattr {
                volume: VOLUME,
                ino: attr.ino,
                name: ACCESS_ACL.into(),
            }) {
                Answer::Bytes(acl) => Some(acl),
                _ => None,
            };
            let is_in = |gid| groups.iter().any(|group| USERS + group == gid);
            attr.allows(acl.as_deref(), USERS + user, &is_in, wanted)
        })
    })
}

#[test]
fn a_loser_is_visible_to_its_owner_and_to_nobody_who_could_not_reach_it() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let conflict = "east put d/f 1; west put d/f 2";
    // Whether user 1 can read it, user 1 as a member of group 2, and user 3.
    for (common, apart, expected) in [
        ("east give d/f 1", conflict, [true, true, false]),
        ("east give d/f 1; east give d 1; east chmod d 700", conflict, [true, true, false]),
        ("east give d/f 1; east give d 2; east chmod d 700", conflict, [false; 3]),
        ("east give d/f 1; east give d 2; east chmod d 770", conflict, [false, true, false]),
        ("east give d/f 1", "east chmod d 700; east put d/f 1; west put d/f 2", [false; 3]),
        ("east give d/f 1; east chmod d 700", "east put d/f 1; west chmod d 755; west put d/f 2", [false; 3]),
        ("east give d/f 1; east chmod e 700", "east mv d e/d; east put e/d/f 1; west put d/f 2", [false; 3]),
        ("east give d/f 1", "east put d/f 1; west rm d/f", [true, true, false]),
        ("east touch g", "east put n 1; east give n 1; west put n 2; west give n 3", [true, true, false]),
    ] {
        for merger in 0..2 {
            let world = after(common, apart, merger)?;
            let has_content = |one: &conflicts::Conflict| one.loser.is_some_and(|loser| loser.size > 0);
            let id = world.conflicts(0)?.into_iter().find(has_content).expect(apart).id;
            let loser = format!("{CONFLICTS_DIRECTORY}/{id}/loser");
            assert_eq!(read(&world, &loser).as_deref(), Some("1"), "{apart}");
            let found =
                [(1, 1), (1, 2), (3, 3)].map(|(user, group)| can_read(&world, &loser, user, &[group]));
            assert_eq!(found, expected, "{common}; {apart}; {merger}");
            let report = format!("{CONFLICTS_DIRECTORY}/{id}/report.txt");
            assert_eq!(can_read(&world, &report, 1, &[1]), expected[0], "{apart}");
        }
    }
    Ok(())
}

#[test]
fn a_directory_of_conflicts_from_release_0_2_is_opened_once_unless_that_exposes_a_file() -> anyhow::Result<()>
{
    let _turn = with_bug(None);
    for (script, expected) in [("east touch e", 0o755), ("east put .holdfast-conflicts/saved 5", 0o700)] {
        let world = after("east touch g", "east put g 1; west put g 2", 0)?;
        let top = || world.state().sites[0].stat(CONFLICTS_DIRECTORY).expect("there is a conflict");
        let close = Step::SetAttributes(top().ino, Attributes { mode: 0o700, ..Attributes::default() });
        world.state().sites[0].run(Command::TwoWay(VOLUME, TwoWayChange::Transaction(vec![close])));
        for (script, expected) in [(script, expected), ("east chmod .holdfast-conflicts 700", 0o700)] {
            world.script(script)?;
            world.converge()?;
            world.script("east write g 0 8; west write g 0 8")?;
            world.converge()?;
            assert_eq!(top().mode & 0o777, expected, "{script}");
        }
        assert_eq!(world.conflicts(0)?.len(), 3);
    }
    Ok(())
}

#[test]
fn keeping_the_loser_changes_only_the_content_or_is_refused() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let (written, saved) =
        ("east put d/f 1; west put d/f 2", "east put t 1; east mv t d/f; west put t 2; west mv t d/f");
    for (common, apart, later, mode) in [
        ("east chmod d/f 666", written, "east chmod d/f 600", Some(0o600)),
        ("east touch g", saved, "west chmod d/f 640", Some(0o640)),
        ("east chmod d 750", written, "east chmod d 700", Some(0o755)),
        ("east chmod d/f 600", written, "east chmod d/f 644", None),
        ("east touch g", written, "east give d/f 1", None),
        ("east chmod d 700", written, "east ln d/f e/public", None),
        ("east chmod d 700", "east put d/f 1; west rm d/f", "east rm d; east mkdir d", None),
        ("east touch g", "east mv g a; west mv g d/b", "east chmod d 700", None),
    ] {
        let world = after(common, apart, 0)?;
        world.script(later)?;
        world.converge()?;
        let outcome = resolve(&world, 0, Keep::Loser);
        if mode.is_none() {
            assert!(matches!(outcome, Err(Error::Refused(_))), "{later}: {outcome:?}");
            continue;
        }
        outcome?;
        world.converge()?;
        assert_eq!(read(&world, "d/f").as_deref(), Some("1"), "{later}");
        assert_eq!(world.state().sites[1].stat("d/f").map(|attr| attr.mode & 0o7777), mode, "{later}");
    }
    Ok(())
}

#[test]
fn keeping_the_winner_deletes_no_loser_that_was_written_since_the_conflict() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for apart in ["east put g 1; west put g 2", "east put n 1; west put n 2", "east put g 1; west rm g"] {
        for merger in 0..2 {
            let world = after("east touch g", apart, merger)?;
            let loser = format!("{CONFLICTS_DIRECTORY}/{}/loser", world.conflicts(0)?[0].id);
            resolve(&world.fork(), 0, Keep::Winner)?;

            world.script(&format!("east put {loser} 3"))?;
            world.converge()?;
            for site in 0..2 {
                let outcome = resolve(&world, site, Keep::Winner);
                assert!(matches!(outcome, Err(Error::Refused(_))), "{apart}: {outcome:?}");
            }
            world.script(&format!("east mv {loser} saved"))?;
            resolve(&world, 0, Keep::Winner)?;
            assert_eq!(read(&world, "saved").as_deref(), Some("3"), "{apart}");
        }
    }
    Ok(())
}

#[test]
fn a_tree_is_deleted_only_on_request() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), after("east touch g", "east put g 1; west put g 2", 0)?);
    // Release 0.2 kept a losing directory like this.
    let id = world.conflicts(0)?[0].id;
    world.script(&format!(
        "east rm {CONFLICTS_DIRECTORY}/{id}/loser; east mv d {CONFLICTS_DIRECTORY}/{id}/loser"
    ))?;
    assert!(matches!(resolve(&world, 0, Keep::Winner), Err(Error::Refused(_))));
    finish(conflicts::resolve_deleting_tree(&world.leader(0), id, Keep::Winner))?;
    assert_eq!(Vec::from_iter(world.tree(0).into_keys()), [CONFLICTS_DIRECTORY, "e", "g"]);
    Ok(())
}

#[test]
fn a_directory_that_has_lost_its_name_gets_it_back_and_nothing_is_deleted() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), after("east touch g", "east mv d n; west put n 2", 0)?);
    let conflict = world.conflicts(0)?.remove(0);
    let beside = format!("n.conflict-{}", conflict.id);
    assert_eq!(conflict.beside, Some(format!("/{beside}").into()));
    resolve(&world, 0, Keep::Loser)?;
    world.converge()?;
    assert_eq!([read(&world, "n/f"), read(&world, &beside)], [Some("f".into()), Some("2".into())]);
    Ok(())
}

/// What `g` and the losers contain, or else who owns them.
fn versions(world: &World, by_owner: bool) -> anyhow::Result<Vec<String>> {
    let conflicts = world.conflicts(0)?;
    let cluster = &world.state().sites[0];
    let files = cluster.stat("g").into_iter().chain(conflicts.iter().filter_map(|conflict| conflict.loser));
    let mut versions = Vec::from_iter(files.map(|file| match by_owner {
        true => (file.uid - USERS).to_string(),
        false => cluster.read(&file).escape_ascii().to_string(),
    }));
    versions.sort();
    versions.dedup();
    Ok(versions)
}

#[test]
fn resolving_at_both_sites_keeps_each_chosen_version_and_gives_one_the_name() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (common, apart) in [
        ("east touch g", "east put g 1; west put g 2"),
        ("east ln g h", "east put g 1; west put g 2"),
        ("east rm g", "east put g 1; west put g 2"),
        ("east rm g", "east put g 1; east ln g h; west put g 2"),
        ("east touch g", "east give g 1; west give g 2"),
        ("east touch g", "east put g 1; west rm g"),
    ] {
        let start = after(common, apart, 0)?;
        for _ in 0..2 {
            for keeps in [[0, 0], [0, 1], [1, 0], [1, 1]] {
                let world = start.fork();
                for site in 0..2 {
                    resolve(&world, site, [Keep::Loser, Keep::Winner][keeps[site]])?;
                }
                world.converge()?;
                let mut chosen = Vec::from_iter(keeps.map(|keep| ["1", "2"][keep]));
                chosen.retain(|version| *version == "1" || !apart.ends_with("rm g"));
                chosen.sort_unstable();
                chosen.dedup();
                assert_eq!(versions(&world, apart.contains("give"))?, chosen, "{common}; {apart}; {keeps:?}");
                assert_eq!(read(&world, "g").is_some(), !chosen.is_empty(), "{common}; {apart}; {keeps:?}");
            }
            start.turn()?;
        }
    }
    Ok(())
}

#[test]
fn a_resolution_at_any_step_of_the_merge_is_refused_or_keeps_both_versions() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (first, second) in [(Keep::Loser, Keep::Winner), (Keep::Winner, Keep::Loser)] {
        let start = after("east touch g", "east put g 1; west put g 2", 0)?;
        while start.turn()?.0 != 1 {}
        resolve(&start, 0, first)?;
        start.turn()?;
        let mut refusals = 0;
        for step in 1.. {
            let world = start.fork();
            world.state().faults.crash_at = Some(step);
            if world.turn().is_ok() || world.conflicts(1)?.is_empty() {
                break;
            }
            if resolve(&world, 1, second).is_err() {
                refusals += 1;
                continue;
            }
            world.converge()?;
            assert_eq!(versions(&world, false)?, ["1", "2"], "step {step}");
        }
        assert!(refusals > 0);

        resolve(&start, 1, second)?;
        for step in 1.. {
            let world = start.fork();
            world.state().faults.crash_at = Some(step);
            if world.turn().is_ok() {
                break;
            }
            world.converge()?;
            assert_eq!(versions(&world, false)?, ["1", "2"], "crash at step {step}");
            assert!(read(&world, "g").is_some(), "crash at step {step}");
        }
    }
    Ok(())
}

#[test]
fn keeping_the_loser_does_not_reopen_a_file_that_the_merge_has_restricted() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for merger in 0..2 {
        let world = after("east chmod d 700", "east chmod d 755; west put d/n 2", merger)?;
        let outcome = resolve(&world, 0, Keep::Loser);
        assert!(matches!(outcome, Err(Error::Refused(_))), "{outcome:?}");
        resolve(&world, 0, Keep::Winner)?;
        assert!(!can_read(&world, "d/n", 3, &[3]));
    }
    Ok(())
}

#[test]
fn losing_permissions_are_restored_only_behind_directories_as_private_as_at_their_site() -> anyhow::Result<()>
{
    let _turn = with_bug(None);
    let (common, conflict) =
        ("east chmod d 700; east chmod d/f 640", "east chmod d/f 644; west chmod d/f 600");
    for merger in 0..2 {
        for (apart, later, path, is_restored) in [
            ("", "east touch g", "d/f", true),
            ("", "east chmod d 755", "d/f", false),
            ("", "east ln d/f f", "f", false),
            ("; west mv d/f f", "east touch g", "f", false),
        ] {
            let world = after(common, &format!("{conflict}{apart}"), merger)?;
            world.script(later)?;
            assert_eq!(resolve(&world, 0, Keep::Loser).is_ok(), is_restored, "{apart} {later} {merger}");
            world.converge()?;
            assert!(!can_read(&world, path, 3, &[3]));
        }
    }
    Ok(())
}

#[test]
fn a_file_that_another_user_has_saved_is_restored_with_its_owner() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let saved = "east put n 1; east give n 1; west put n 2; west give n 2";
    let world = after("east touch g", saved, 0)?;
    resolve(&world, 0, Keep::Loser)?;
    world.converge()?;
    assert_eq!(read(&world, "n").as_deref(), Some("1"));
    assert_eq!(world.state().sites[1].stat("n").map(|attr| attr.uid), Some(USERS + 1));

    let world = after("east touch g", saved, 0)?;
    world.script("east chmod n 600")?;
    assert!(matches!(resolve(&world, 0, Keep::Loser), Err(Error::Refused(_))));
    Ok(())
}

#[test]
fn pairing_does_not_open_a_private_root_that_has_files() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), World::new(0));
    world.script("west put secret 1")?;
    let close = Step::SetAttributes(types::Ino::ROOT, Attributes { mode: 0o700, ..Attributes::default() });
    world.state().sites[1].run(Command::TwoWay(VOLUME, TwoWayChange::Transaction(vec![close])));
    world.converge()?;
    for site in 0..2 {
        let won = Vec::from_iter(world.conflicts(site)?.into_iter().map(|one| one.report.winner.change));
        assert_eq!(format!("{won:?}"), format!("[Set({}, 0, 0, 0)]", 0o700));
    }
    // The arbiter has the closed root too, or its attributes would not match the winner's.
    let refusal = resolve(&world, 0, Keep::Loser).expect_err("it would open the root");
    assert!(refusal.to_string().contains("at neither site"), "{refusal}");
    Ok(())
}

#[test]
fn a_loser_returns_at_each_of_its_hard_links() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for merger in 0..2 {
        let world = after("east touch g", "east put m 1; east ln m n; west put m 2; west ln m n", merger)?;
        assert_eq!(world.conflicts(0)?.len(), 2);
        for _ in 0..2 {
            resolve(&world, 0, Keep::Loser)?;
        }
        assert_eq!(["m", "n"].map(|path| read(&world, path)), [Some("1".into()), Some("1".into())]);
    }
    Ok(())
}
