//! Unlinked and still in use: a file that is written and read, and the current directory of a program.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};

use super::blocks::Blocks;
use super::program::Program;
use super::{Application, End, Made, World};

/// Pages of the file: 4 MiB.
const PAGES: usize = 1024;

/// Tells how many links its current directory has, each time that it is asked.
const ASKED: &str = "echo ready; while read -r order; do stat -c %h .; done";

/// The program is asked every so many rounds.
const ASK_EVERY: u64 = 8;

struct Nameless {
    folder: PathBuf,
    blocks: Blocks,
    directory: Option<Removed>,
    round: u64,
}

/// A directory that is gone.
struct Removed {
    handle: File,
    inode: u64,
    program: Program,
}

/// Makes the file and takes its name away.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let folder = world.folder("nameless")?;
    let path = folder.join("file");
    let file = File::options().read(true).write(true).create_new(true).open(&path).context("make a file")?;
    fs::remove_file(&path).context("unlink it")?;
    let blocks = Blocks::new(file, world.seed, PAGES)?;
    Ok(vec![("nameless", Box::new(Nameless { folder, blocks, directory: None, round: 0 }))])
}

impl Removed {
    fn make(world: &World, path: PathBuf) -> anyhow::Result<Removed> {
        fs::create_dir(&path).context("make a directory")?;
        let handle = File::open(&path).context("open it")?;
        let inode = handle.metadata().context("stat it")?.ino();
        let mut program = Program::start(world, Command::new("sh").args(["-c", ASKED]).current_dir(&path))?;
        program.expect("ready")?;
        fs::remove_dir(&path).context("remove it")?;
        Ok(Removed { handle, inode, program })
    }
}

impl Application for Nameless {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        self.blocks.round(world)?;
        let links = world.timed(|| self.blocks.file().metadata()).context("stat the file")?.nlink();
        ensure!(links == 0, "the unlinked file has {links} links");
        let directory = match &mut self.directory {
            Some(directory) => directory,
            None => self.directory.insert(Removed::make(world, self.folder.join("directory"))?),
        };
        let meta = world.timed(|| directory.handle.metadata()).context("stat the removed directory")?;
        ensure!(meta.nlink() == 0, "the removed directory has {} links", meta.nlink());
        ensure!(meta.ino() == directory.inode, "the removed directory is another one");
        if self.round.is_multiple_of(ASK_EVERY) {
            directory.program.order("stat")?;
            directory.program.expect("0").context("links of the current directory that was removed")?;
        }
        self.round += 1;
        world.rest();
        Ok(())
    }

    fn end(mut self: Box<Self>, world: &World) -> anyhow::Result<End> {
        self.blocks.check(world)?;
        let did = self.blocks.did();
        if let Some(directory) = self.directory {
            directory.program.end()?;
        }
        let folder = self.folder;
        let again = move || {
            let names = fs::read_dir(&folder).context("list the folder")?.count();
            ensure!(names == 0, "{names} names are there again");
            Ok(())
        };
        Ok(End { did, again: Box::new(again) })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::passes;

    #[test]
    fn what_has_no_name_goes_on() {
        passes("nameless", 10);
    }
}
