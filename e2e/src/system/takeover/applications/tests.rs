//! The applications on a plain folder: they pass there, and report files that are changed behind them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use super::{Applications, End, World, start_only};

/// Entries of the listing.
const FILES: u64 = 500;

/// Applications of one kind on a folder.
pub struct Trial {
    folder: TempDir,
    applications: Applications,
}

impl Trial {
    /// Starts them and waits until each has done so many rounds, or one has failed.
    pub fn start(kind: &str, rounds: u64) -> Trial {
        let folder = tempfile::tempdir().expect("a folder");
        let mount = folder.path().join("mount");
        std::fs::create_dir(&mount).expect("a folder");
        let world = World::new(&mount, folder.path(), 7, FILES);
        let applications = start_only(&world, |name| name == kind).expect("they start");
        let trial = Trial { folder, applications };
        trial.wait(rounds);
        trial
    }

    /// Waits until each has done so many rounds, or one has failed.
    pub fn wait(&self, rounds: u64) {
        while !self.world().failed() && self.applications.rounds().iter().any(|(_, done)| *done < rounds) {
            std::thread::yield_now();
        }
    }

    /// What they share.
    pub fn world(&self) -> &Arc<World> {
        &self.applications.world
    }

    /// The folder that they work in.
    pub fn mount(&self) -> PathBuf {
        self.folder.path().join("mount")
    }

    /// Lets them check everything, twice.
    pub fn finish(self) -> anyhow::Result<Vec<String>> {
        let (lines, left) = self.applications.finish()?;
        left.check_again()?;
        Ok(lines)
    }
}

/// After so many rounds nothing is wrong.
pub fn passes(kind: &str, rounds: u64) {
    let lines = Trial::start(kind, rounds).finish().expect("nothing is wrong");
    assert!(!lines.is_empty(), "{kind} runs");
}

struct Hangs;

impl super::Application for Hangs {
    fn round(&mut self, _: &World) -> anyhow::Result<()> {
        Ok(())
    }

    fn end(self: Box<Self>, world: &World) -> anyhow::Result<End> {
        loop {
            // As a call without a reply.
            world.timed(std::thread::park);
        }
    }
}

#[test]
fn an_application_that_hangs_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    let world = World::new(folder.path(), folder.path(), 7, FILES);
    let applications = super::run(&world, vec![("a sleeper", Box::new(Hangs))]).expect("it starts");
    let error = applications.finish_within(Duration::from_millis(50)).err().expect("it hangs");
    assert!(error.to_string().contains("still in a call: a sleeper"), "{error}");
}
