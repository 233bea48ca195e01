//! Files that cannot be transferred: they are skipped, or the offer is replaced.

mod histories;

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, ensure};
use namespace::limits::XATTR_COUNT_MAX;
use namespace::two_way::{Attributes, Step, TwoWayChange};
use namespace::{Answer, Command, ExtentRow, PlacementChange, Query, Reply};
use parking_lot::{Mutex, MutexGuard};
use two_way::algorithm::conflicts::{self, Keep};
use two_way::algorithm::protocol::{Request, Response};
use two_way::algorithm::{Error, Io, Limits, Metadata, Peer, Site, SiteNames, Storage};
use types::{ExtentId, VolumeId};

use super::with_bug;
use crate::cluster::{Cluster, VOLUME};
use crate::history::small_tree;
use crate::world::{NAMES, TICK, World, finish};

const EAST: usize = 0;
const WEST: usize = 1;

/// What is wrong with a site.
#[derive(Default)]
struct Trouble {
    damaged: BTreeSet<ExtentId>,
    /// How many more extents fit.
    room: Option<u32>,
    is_old: bool,
    /// The command that fails after it has taken effect, counted down.
    crash_in: Option<u32>,
}

struct Sites {
    world: World,
    troubles: [Mutex<Trouble>; 2],
    names: SiteNames,
}

impl Sites {
    fn new() -> anyhow::Result<Sites> {
        let world = small_tree()?;
        for cluster in &mut world.state().sites {
            cluster.run(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
        }
        // A large file then takes several pages.
        world.state().limits.pieces = 1;
        let names = SiteNames { ours: NAMES[EAST].into(), theirs: NAMES[WEST].into() };
        Ok(Sites { world, troubles: Default::default(), names })
    }

    fn trouble(&self, site: usize) -> MutexGuard<'_, Trouble> {
        self.troubles[site].lock()
    }

    /// Runs a script at east, and damages the last extent that it writes.
    fn damage(&self, script: &str) -> anyhow::Result<()> {
        self.world.script(script)?;
        let last = *self.world.state().sites[EAST].extents.keys().last().context("no extent")?;
        self.trouble(EAST).damaged.insert(last);
        Ok(())
    }

    /// Lets both sites try often enough for several turns. Returns the last error.
    fn run(&self) -> Option<Error> {
        let step = |site| {
            self.world.state().sites.iter_mut().for_each(|cluster| cluster.clock.0 += TICK / 100);
            finish(two_way::algorithm::take_turn(Port(self, site).site(), &Port(self, 1 - site))).err()
        };
        [EAST, WEST].repeat(7).into_iter().fold(None, |last, site| step(site).or(last))
    }

    fn has(&self, site: usize, path: &str) -> bool {
        self.world.state().sites[site].stat(path).is_some()
    }

    fn skipped(&self) -> anyhow::Result<Vec<String>> {
        Ok(finish(two_way::algorithm::skipped_files(&Port(self, EAST)))?.named)
    }

    fn content(&self, site: usize, path: &str) -> Option<u64> {
        let state = self.world.state();
        state.sites[site].stat(path).and_then(|attr| state.sites[site].file(&attr).content)
    }

    /// Only `path` is skipped, west keeps what it has there, and changes cross in both directions.
    fn check_skips(&self, path: &str) -> anyhow::Result<()> {
        let before = self.content(WEST, path);
        self.run();
        self.world.script("east put from-east 1; west put from-west 2")?;
        ensure!(self.run().is_none() && self.has(WEST, "from-east") && self.has(EAST, "from-west"));
        let skipped = self.skipped()?;
        let ino_of = |path| self.world.state().sites[EAST].stat(path).map(|attr| attr.ino);
        let named: Vec<_> = skipped.iter().map(|why| ino_of(why[1..].split(' ').next()?)).collect();
        ensure!(named == [ino_of(path)], "{skipped:?}");
        ensure!(self.has(EAST, path) && self.content(WEST, path) == before);
        Ok(())
    }

    fn wait_an_hour(&self) {
        self.world.state().sites.iter_mut().for_each(|cluster| cluster.clock.0 += 3_600 * TICK);
    }

    fn check_recovers(&self) -> anyhow::Result<()> {
        self.run();
        ensure!(self.run().is_none() && self.skipped()?.is_empty());
        ensure!(self.world.tree(EAST) == self.world.tree(WEST));
        self.world.converge()?;
        self.world.state().sites.iter().try_for_each(Cluster::fsck)
    }
}

struct Port<'a>(&'a Sites, usize);

impl Port<'_> {
    fn site(&self) -> Site<'_> {
        Site { metadata: self, storage: self, names: &self.0.names, limits: self.0.world.state().limits }
    }

    fn io<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Cluster, &mut Trouble) -> Result<T, Error>,
    ) -> Io<'_, T> {
        Box::pin(std::future::ready(work(
            &mut self.0.world.state().sites[self.1],
            &mut self.0.trouble(self.1),
        )))
    }
}

impl Metadata for Port<'_> {
    fn volume(&self) -> VolumeId {
        VOLUME
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        self.io(|cluster, _| Ok(cluster.ask(&query)))
    }

    fn change(&self, change: TwoWayChange) -> Io<'_, Reply> {
        self.io(|cluster, trouble| {
            let (reply, crashes) =
                (cluster.call(Command::TwoWay(VOLUME, change)), trouble.crash_in == Some(0));
            trouble.crash_in = trouble.crash_in.and_then(|count| count.checked_sub(1));
            if crashes { Err(Error::Unavailable("crash".into())) } else { Ok(reply) }
        })
    }
}

impl Storage for Port<'_> {
    fn load(&self, extent: ExtentRow, range: Range<u32>) -> Io<'_, Vec<u8>> {
        self.io(|cluster, trouble| match trouble.damaged.contains(&extent.id) {
            true => Err(Error::Damaged("rot".into())),
            false => Ok(cluster.extents[&extent.id][range.start as usize..range.end as usize].to_vec()),
        })
    }

    fn seal<'a>(&'a self, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        self.io(|cluster, trouble| {
            if let Some(room) = &mut trouble.room {
                *room = room.checked_sub(1).ok_or_else(|| Error::NoSpace("full".into()))?;
            }
            Ok(vec![cluster.seal(bytes)])
        })
    }

    fn may_inline(&self) -> bool {
        true
    }

    fn flush_mounts(&self) -> Io<'_, bool> {
        self.io(|_, _| Ok(true))
    }

    fn settle(&self) -> Io<'_, ()> {
        self.io(|_, _| Ok(()))
    }
}

impl Peer for Port<'_> {
    fn ask(&self, request: Request) -> Io<'_, Response> {
        if self.0.trouble(self.1).is_old && matches!(request, Request::Diagnose { .. } | Request::Standing) {
            return self.io(|_, _| Err(Error::Unsendable("invalid message".into())));
        }
        Box::pin(two_way::algorithm::answer(self.site(), request))
    }
}

const LARGE: &str = "east write big 0 9000; east write big 20000 9000; east write big 40000 9000";

#[test]
fn a_damaged_new_file_is_skipped_until_it_is_restored_or_deleted() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for remedy in ["east write big 40000 9000", "east rm big"] {
        let sites = Sites::new()?;
        sites.damage(LARGE)?;
        sites.check_skips("big")?;
        sites.world.script(remedy)?;
        sites.check_recovers()?;
    }
    Ok(())
}

#[test]
fn a_file_that_does_not_fit_is_skipped_and_arrives_once_it_fits() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    sites.trouble(WEST).room = Some(2);
    sites.world.script(LARGE)?;
    sites.check_skips("big")?;
    for room in [Some(1), None] {
        ensure!(!sites.has(WEST, "big"));
        sites.trouble(WEST).room = room;
        sites.world.state().sites.iter_mut().for_each(|cluster| cluster.clock.0 += 120 * TICK);
        sites.run();
    }
    sites.check_recovers()
}

#[test]
fn a_damaged_save_by_rename_leaves_the_peer_its_version() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for remedy in ["east write g 0 9000", "east rm g"] {
        let sites = Sites::new()?;
        sites.damage("east write new 0 9000; east mv new g")?;
        sites.check_skips("g")?;
        ensure!(sites.has(WEST, "g"));
        sites.world.script(remedy)?;
        sites.check_recovers()?;
    }
    Ok(())
}

#[test]
fn a_skipped_file_that_is_renamed_over_another_leaves_the_peer_its_version() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    sites.trouble(WEST).room = Some(0);
    sites.world.script(LARGE)?;
    sites.check_skips("big")?;
    sites.world.script("east mv big g")?;
    sites.check_skips("g")?;
    sites.trouble(WEST).room = None;
    sites.wait_an_hour();
    sites.check_recovers()
}

#[test]
fn a_file_with_too_many_names_is_skipped_and_the_peer_keeps_its_own() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for path in ["n/f", "g"] {
        let sites = Sites::new()?;
        sites.world.script("east mkdir n; east put n/f 1")?;
        let [parent, ino] =
            ["n", path].map(|path| sites.world.state().sites[EAST].stat(path).expect("it exists").ino);
        for number in 0..7_000 {
            sites.world.state().sites[EAST].call(Command::Link {
                ino,
                parent,
                name: format!("{number:0255}").into(),
            });
        }
        sites.check_skips(path)?;
    }
    Ok(())
}

#[test]
fn a_file_with_too_many_extended_attributes_is_skipped_until_they_are_removed() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (path, count, len) in
        [("n", XATTR_COUNT_MAX + 1, 1), ("g", XATTR_COUNT_MAX + 1, 1), ("g", 12, 60_000)]
    {
        let sites = Sites::new()?;
        sites.world.script("east put n 1")?;
        let set = |count: usize| {
            let xattrs =
                (0..count).map(|number| (format!("user.{number:04}").into(), vec![1; len])).collect();
            let mut state = sites.world.state();
            let ino = state.sites[EAST].stat(path).expect("it exists").ino;
            let step = Step::SetAttributes(ino, Attributes { mode: 0o600, xattrs, ..Attributes::default() });
            let command = Command::TwoWay(VOLUME, TwoWayChange::Transaction(vec![step]));
            assert_eq!(state.sites[EAST].run(command), Reply::Done);
        };
        set(count);
        sites.check_skips(path)?;
        set(1);
        sites.check_recovers()?;
    }
    Ok(())
}

#[test]
fn the_peer_keeps_its_version_of_a_damaged_file_whatever_either_site_does_to_it() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let calls = ["chmod g 600", "mv g h", "ln g h", "touch g", "write g 50 8", "rm g", "compact g"];
    for (site, call) in NAMES.into_iter().flat_map(|site| calls.map(|call| (site, call))) {
        let sites = Sites::new()?;
        sites.damage("east write g 0 9000; east write g 20000 9000")?;
        sites.check_skips("g")?;
        let before = sites.content(WEST, "g");
        sites.world.script(&format!("{site} {call}"))?;
        let is_kept = ["chmod", "mv", "ln", "touch"].iter().any(|verb| call.starts_with(verb));
        sites.run();
        ensure!(sites.run().is_none(), "{site} {call}");
        ensure!(!is_kept || sites.content(WEST, "g").or(sites.content(WEST, "h")) == before, "{site} {call}");
        sites.trouble(EAST).damaged.clear();
        sites.check_recovers().with_context(|| format!("{site} {call}"))?;
    }
    Ok(())
}

#[test]
fn a_damaged_loser_does_not_replace_the_winner() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    sites.damage("east write g 0 9000")?;
    sites.check_skips("g")?;
    sites.wait_an_hour();
    sites.world.script("west write g 50 8")?;
    ensure!(sites.run().or(sites.run()).is_none());
    let id = sites.world.conflicts(EAST)?.pop().context("no conflict")?.id;
    let keep_loser = || finish(conflicts::resolve(&Port(&sites, EAST), id, Keep::Loser));
    ensure!(matches!(keep_loser(), Err(Error::Refused(_))));

    sites.trouble(EAST).damaged.clear();
    ensure!(sites.run().or(sites.run()).is_none());
    keep_loser()?;
    Ok(())
}

#[test]
fn new_permissions_do_not_open_an_earlier_version() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    let mode = || sites.world.state().sites[WEST].stat("g").map(|attr| attr.mode);
    sites.world.script("east chmod g 640")?;
    sites.run();
    sites.damage("east write g 0 9000; east chmod g 644")?;
    sites.check_skips("g")?;
    ensure!(mode() == Some(0o640));
    sites.world.script("east chmod g 600")?;
    ensure!(sites.run().is_none() && mode() == Some(0o600));
    Ok(())
}

#[test]
fn any_number_of_damaged_files_is_skipped() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    sites.world.state().limits = Limits::default();
    (0..100).try_for_each(|number| sites.damage(&format!("east write bad{number} 0 9000")))?;
    sites.world.script("east put good 1")?;
    sites.run();
    let skipped = finish(two_way::algorithm::skipped_files(&Port(&sites, EAST)))?;
    ensure!(sites.run().is_none() && sites.has(WEST, "good") && skipped.count == 100, "{skipped:?}");
    sites.trouble(EAST).damaged.clear();
    sites.wait_an_hour();
    sites.check_recovers()
}

#[test]
fn the_peer_cannot_take_a_skipped_file_away() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for script in ["west rm d", "west put d/new other"] {
        let sites = Sites::new()?;
        sites.damage("east write d/new 0 9000")?;
        sites.check_skips("d/new")?;
        sites.world.script(script)?;
        sites.run();
        sites.trouble(EAST).damaged.clear();
        sites.check_recovers()?;
    }
    Ok(())
}

#[test]
fn a_damaged_change_is_skipped_and_then_sent_whatever_crashes() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (site, crash_in) in [EAST, WEST].into_iter().flat_map(|site| (0..24).map(move |count| (site, count)))
    {
        let (sites, context) = (Sites::new()?, || format!("command {crash_in} of site {site}"));
        sites.damage("east write d/f 0 9000; east write g 0 9000; east write g 20000 9000")?;
        sites.trouble(site).crash_in = Some(crash_in);
        sites.run();
        sites.trouble(site).crash_in = None;
        sites.check_skips("g").with_context(context)?;
        sites.trouble(EAST).damaged.clear();
        sites.trouble(site).crash_in = Some(crash_in);
        sites.check_recovers().with_context(context)?;
    }
    Ok(())
}

#[test]
fn a_full_peer_stalls_until_the_offer_is_replaced_by_a_smaller_one_whatever_crashes() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (site, crash_in) in [(EAST, 0), (EAST, 1), (EAST, 2), (WEST, 1), (WEST, 2)] {
        let sites = Sites::new()?;
        sites.trouble(WEST).room = Some(0);
        sites.world.script("east mkdir many")?;
        (0..65).try_for_each(|number| sites.world.script(&format!("east write many/{number} 0 9000")))?;
        (0..10).for_each(|_| _ = sites.run());
        ensure!(matches!(sites.run(), Some(Error::NoSpace(_))) && !sites.has(WEST, "many"));
        sites.world.script("east rm many")?;
        while sites.world.state().sites[EAST].reclaim(1_000) {}
        sites.trouble(site).crash_in = Some(crash_in);
        sites.check_recovers().with_context(|| format!("command {crash_in} of site {site}"))?;
    }
    Ok(())
}

#[test]
fn a_sender_of_the_last_release_is_awaited_until_its_upgrade() -> anyhow::Result<()> {
    let (_turn, sites) = (with_bug(None), Sites::new()?);
    sites.trouble(EAST).is_old = true;
    sites.damage(LARGE)?;
    ensure!(matches!(sites.run(), Some(Error::Unsendable(_))) && sites.skipped()?.is_empty());
    sites.trouble(EAST).is_old = false;
    sites.check_skips("big")
}
