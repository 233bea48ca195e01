//! The verification of both sites, and the place whose policy an arrival gets.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Context, ensure};
use namespace::two_way::TwoWayChange;
use namespace::{Answer, Command, ExtentRow, Query, Reply};
use parking_lot::Mutex;
use two_way::algorithm::protocol::{Request, Response};
use two_way::algorithm::{Error, Io, Metadata, Peer, Site, SiteNames, Storage, verify};
use types::{Ino, Nanos, VolumeId};

use super::with_bug;
use crate::cluster::VOLUME;
use crate::history::small_tree;
use crate::world::{NAMES, TICK, World, finish};

/// A site as its replicator sees it.
struct Observer<'a> {
    world: &'a World,
    site: usize,
    names: SiteNames,
    /// Applications make calls, and turns are taken, between its queries.
    is_busy: AtomicBool,
    /// The place of each arrival.
    places: Mutex<Vec<Ino>>,
}

impl<'a> Observer<'a> {
    fn both(world: &'a World) -> [Observer<'a>; 2] {
        [0, 1].map(|site| {
            let names = SiteNames { ours: NAMES[site].into(), theirs: NAMES[1 - site].into() };
            Observer { world, site, names, is_busy: AtomicBool::new(false), places: Mutex::default() }
        })
    }

    fn site(&self) -> Site<'_> {
        Site { metadata: self, storage: self, names: &self.names, limits: self.world.state().limits }
    }
}

impl Metadata for Observer<'_> {
    fn volume(&self) -> VolumeId {
        VOLUME
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        Box::pin(async move {
            let draw = self.world.state().random.below(100);
            match draw {
                _ if !self.is_busy.load(Relaxed) => {}
                0..8 => _ = self.world.state().random_call(draw as usize % 2),
                8..10 => _ = self.world.turn()?,
                _ => {}
            }
            Ok(self.world.state().sites[self.site].ask(&query))
        })
    }

    fn change(&self, change: TwoWayChange) -> Io<'_, Reply> {
        Box::pin(async { Ok(self.world.state().sites[self.site].call(Command::TwoWay(VOLUME, change))) })
    }
}

impl Storage for Observer<'_> {
    fn load(&self, extent: ExtentRow, range: Range<u32>) -> Io<'_, Vec<u8>> {
        let bytes = self.world.state().sites[self.site].extents.get(&extent.id).cloned();
        let bytes = bytes.ok_or_else(|| Error::Damaged("lost".into()));
        Box::pin(async move { Ok(bytes?[range.start as usize..range.end as usize].to_vec()) })
    }

    fn seal<'a>(&'a self, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        Box::pin(async { Ok(vec![self.world.state().sites[self.site].seal(bytes)]) })
    }

    fn store_arrival<'a>(&'a self, place: Ino, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        self.places.lock().push(place);
        self.seal(bytes)
    }

    fn has_path_policies(&self) -> bool {
        true
    }

    fn may_inline(&self) -> bool {
        true
    }

    fn flush_mounts(&self) -> Io<'_, bool> {
        Box::pin(async { Ok(true) })
    }

    fn settle(&self) -> Io<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

impl Peer for Observer<'_> {
    fn ask(&self, request: Request) -> Io<'_, Response> {
        Box::pin(two_way::algorithm::answer(self.site(), request))
    }
}

fn differences_seen_from(world: &World, at: usize) -> anyhow::Result<Vec<String>> {
    let sites = Observer::both(world);
    let found = finish(verify::compare(sites[at].site(), &sites[1 - at].site(), 7))?;
    let mut lines: Vec<_> = found.into_iter().map(|file| format!("{}: {}", file.path, file.what)).collect();
    lines.sort();
    Ok(lines)
}

/// Takes turns until no arrival is left.
fn settle(world: &World) -> anyhow::Result<()> {
    (0..5).try_for_each(|_| world.turn().map(drop))?;
    Ok(())
}

#[test]
fn a_verification_names_each_kind_of_difference() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    world.script(
        "east write d/large 0 9000; east allocate d/large 9000 5000; east write d/large 3000000 9000",
    )?;
    world.script("east write lost 0 5000; east put mode m; east put old n")?;
    settle(&world)?;
    assert_eq!(differences_seen_from(&world, 1)?, [""; 0]);

    // West is replaced by that of a second world, in which east has not made these changes.
    let twin = world.fork();
    world.script("east chmod mode 600; east mv old new; east rm g; east put extra x")?;
    let later = Nanos(world.state().sites[0].clock.0 + 1_000 * TICK);
    for one in [&world, &twin] {
        settle(one)?;
        // Idle turns from one time on give the offers of both worlds the same tokens.
        one.state().sites.iter_mut().for_each(|cluster| cluster.clock = later);
        settle(one)?;
    }
    world.state().sites[1] = twin.state().sites[1].clone();
    let extent = |path, start| {
        let west = &world.state().sites[1];
        let query = Query::Map { volume: VOLUME, ino: west.stat(path)?.ino, start, end: u64::MAX, max: 1 };
        let Answer::Map { segments, .. } = west.ask(&query) else { return None };
        segments[0].data.map(|(row, _)| row.id)
    };
    let (changed, lost) = extent("d/large", 3_000_000).zip(extent("lost", 0)).context("no extent")?;
    world.state().sites[1].extents.entry(changed).and_modify(|bytes| Arc::make_mut(bytes)[5] ^= 1);
    world.state().sites[1].extents.remove(&lost);

    let expected = [
        "/d/large: different content",
        "/extra: missing at west",
        "/g: missing at east",
        "/lost: corrupt at west",
        "/mode: different attributes",
        "/new: different names",
    ];
    assert_eq!(differences_seen_from(&world, 0)?, expected);

    // The remedy of the manual.
    for (site, path) in
        [("east", "d/large"), ("east", "extra"), ("west", "g"), ("east", "lost"), ("east", "new")]
    {
        world.script(&format!("{site} write copy-{site} 0 5000; {site} mv copy-{site} {path}"))?;
    }
    world.script("east touch mode")?;
    settle(&world)?;
    assert_eq!(differences_seen_from(&world, 0)?, [""; 0]);
    ensure!(world.tree(0) == world.tree(1), "the trees differ");
    Ok(())
}

#[test]
fn a_verification_finds_nothing_while_both_sites_write_and_take_turns() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for seed in super::seeds(0..4) {
        println!("HOLDFAST_SEEDS={seed}..{}", seed + 1);
        let world = small_tree()?;
        world.state().random = random::Random::new(seed);
        let sites = Observer::both(&world);
        sites.iter().for_each(|site| site.is_busy.store(true, Relaxed));
        for at in [0, 1, 0, 1] {
            let found = finish(verify::compare(sites[at].site(), &sites[1 - at].site(), seed))?;
            ensure!(found.is_empty(), "{found:?} after {:#?}", world.state().log);
        }
        settle(&world)?;
        assert_eq!(differences_seen_from(&world, 1)?, [""; 0]);
    }
    Ok(())
}

#[test]
fn an_arrival_gets_the_policy_of_its_file_or_of_the_nearest_directory_that_exists() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    // The new directories then arrive in earlier pages than their file.
    world.state().limits.inodes = 1;
    world.script("east write d/f 0 5000; east mkdir e/a; east mkdir e/a/b; east write e/a/b/new 0 5000")?;
    let sites = Observer::both(&world);
    for at in [0, 1, 0, 1] {
        finish(two_way::algorithm::take_turn(sites[at].site(), &sites[1 - at]))?;
    }
    let expected = ["d/f", "e"].map(|path| world.state().sites[1].stat(path).map(|attr| attr.ino));
    let places = sites[1].places.lock();
    assert_eq!(Vec::from_iter(places.iter().copied().map(Some)), expected);
    Ok(())
}
