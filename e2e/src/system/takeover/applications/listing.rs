//! readdir across a failover: the listing of a large directory begins before the engine dies and ends after another has
//! come. Each name is in it exactly once, while others come and go.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::Dir;

use super::{Application, End, Made, World};

/// What the names that stay begin with.
const STAYS: &str = "entry-";

/// So many other names come and go in a round.
const OTHERS: u64 = 4;

struct Listing {
    folder: PathBuf,
    begun: Option<Begun>,
    round: u64,
    ended: u64,
}

/// A listing of which half is read.
struct Begun {
    entries: Dir,
    /// By number, whether the name was seen.
    seen: Vec<bool>,
    /// How many were.
    count: u64,
    /// Kills before it began.
    kills: u64,
}

/// Makes the directory with all that stays in it.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let folder = world.folder("listing")?;
    for number in 0..world.files {
        File::create_new(folder.join(format!("{STAYS}{number}"))).context("fill the directory")?;
    }
    Ok(vec![("listing", Box::new(Listing { folder, begun: None, round: 0, ended: 0 }))])
}

impl Begun {
    fn open(folder: &Path, files: u64, kills: u64) -> anyhow::Result<Begun> {
        let folder = File::open(folder).context("open the directory")?;
        let entries = Dir::new(folder).context("list the directory")?;
        Ok(Begun { entries, seen: vec![false; files as usize], count: 0, kills })
    }

    /// Reads on until so many of the names that stay were seen, or to the end.
    fn read(&mut self, world: &World, until: u64) -> anyhow::Result<()> {
        while self.count < until {
            let Some(entry) = world.timed(|| self.entries.read()) else { break };
            let entry = entry.context("read on in the directory")?;
            let name = entry.file_name().to_str().context("a name that was never made")?;
            let Some(number) = name.strip_prefix(STAYS) else { continue };
            let number: usize = number.parse().with_context(|| format!("the name {name}"))?;
            match self.seen.get_mut(number) {
                Some(seen) if !*seen => *seen = true,
                Some(_) => bail!("{name} is listed twice"),
                None => bail!("{name} was never made"),
            }
            self.count += 1;
        }
        Ok(())
    }

    fn finish(mut self, world: &World) -> anyhow::Result<()> {
        self.read(world, u64::MAX)?;
        if let Some(lost) = self.seen.iter().position(|seen| !seen) {
            let all = self.seen.len();
            bail!("{STAYS}{lost} is not listed, only {} of {all} names are", self.count);
        }
        Ok(())
    }
}

impl Listing {
    fn others(&self, world: &World) -> anyhow::Result<()> {
        let path = |number: u64| self.folder.join(format!("other-{}-{number}", self.round));
        for number in 0..OTHERS {
            world.timed(|| File::create_new(path(number))).context("make another name")?;
        }
        for number in 0..OTHERS {
            world.timed(|| fs::remove_file(path(number))).context("remove another name")?;
        }
        Ok(())
    }
}

impl Application for Listing {
    /// A listing that is begun is held until the next kill. So after a full round between two kills, one is held at the
    /// second.
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        self.others(world)?;
        self.round += 1;
        let kills = world.kills();
        if let Some(begun) = self.begun.take_if(|begun| begun.kills < kills) {
            begun.finish(world).context("a listing over a kill")?;
            self.ended += 1;
        }
        if self.begun.is_none() {
            let mut begun = Begun::open(&self.folder, world.files, kills)?;
            begun.read(world, world.files / 2)?;
            self.begun = Some(begun);
        }
        world.rest();
        Ok(())
    }

    fn end(self: Box<Self>, world: &World) -> anyhow::Result<End> {
        if let Some(begun) = self.begun {
            begun.finish(world)?;
        }
        let (folder, files) = (self.folder, world.files);
        let again = move || {
            let found = fs::read_dir(&folder).context("list the directory")?.count() as u64;
            ensure!(found == files, "{found} names are listed, not {files}");
            Ok(())
        };
        again()?;
        Ok(End {
            did: format!("{} listings of {files} names over a kill", self.ended),
            again: Box::new(again),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::Trial;

    #[test]
    fn a_listing_is_held_over_a_kill() {
        let trial = Trial::start("listing", 2);
        trial.world().killed();
        trial.wait(5);
        let lines = trial.finish().expect("nothing is wrong");
        assert!(lines[0].contains(" 1 listings of"), "{lines:?}");
    }

    #[test]
    fn a_lost_entry_is_found() {
        let trial = Trial::start("listing", 2);
        std::fs::remove_file(trial.mount().join("listing/entry-123")).expect("remove");
        let error = trial.finish().expect_err("a name is gone");
        assert!(format!("{error:#}").contains("listing with seed"), "{error:#}");
    }
}
