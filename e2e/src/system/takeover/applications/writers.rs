//! The writers of the crash tests, without a crash: four that sync each step, and one that never does. An error is a
//! failure.

use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;

use super::{Application, End, Made, World};
use crate::system::crash::writer::Writer;

/// So many sync.
const SYNCED: [&str; 4] = ["writer 1", "writer 2", "writer 3", "writer 4"];

/// Everything is compared after so many steps of one that syncs, and of one that does not.
const SYNCED_STEPS: u64 = 100;
const UNSYNCED_STEPS: u64 = 8;

/// A writer whose model is compared with its folder again and again.
struct Checked {
    writer: Writer,
    steps: u64,
    every: u64,
}

/// Writers whose every step is synced.
pub fn synced(world: &World) -> anyhow::Result<Made> {
    let make = |(name, number): (&'static str, u64)| {
        let writer = Writer::new(&world.mount.join(format!("writer-{number}")), world.seed ^ (number << 32))?;
        Ok((name, Box::new(Checked { writer, steps: 0, every: SYNCED_STEPS }) as Box<dyn Application>))
    };
    SYNCED.into_iter().zip(1..).map(make).collect()
}

/// A writer that leaves it to the server and the kernel when something gets to the disk.
pub fn unsynced(world: &World) -> anyhow::Result<Made> {
    let writer = Writer::unsynced(&world.mount.join("unsynced"), world.seed)?;
    Ok(vec![("unsynced", Box::new(Checked { writer, steps: 0, every: UNSYNCED_STEPS }))])
}

impl Application for Checked {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        world.timed(|| self.writer.step())?;
        self.steps += 1;
        if self.steps.is_multiple_of(self.every) {
            self.writer.check().with_context(|| format!("after {} steps", self.steps))?;
        }
        world.rest();
        Ok(())
    }

    fn end(mut self: Box<Self>, _: &World) -> anyhow::Result<End> {
        self.writer.check().with_context(|| format!("after {} steps", self.steps))?;
        let (bytes, names) = self.writer.noted();
        let writer = Arc::new(Mutex::new(self.writer));
        Ok(End {
            did: format!("{names} names and {bytes} bytes right"),
            again: Box::new(move || writer.lock().check()),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::{Trial, passes};

    #[test]
    fn writers_find_what_they_wrote() {
        passes("writers", 10);
        passes("unsynced", 10);
    }

    #[test]
    fn a_lost_file_is_found() {
        let trial = Trial::start("unsynced", 30);
        let folder = trial.mount().join("unsynced");
        // All, as the writer may itself replace one before it looks for it.
        let lost = std::fs::read_dir(folder)
            .expect("list")
            .flatten()
            .filter(|entry| std::fs::remove_file(entry.path()).is_ok())
            .count();
        assert!(lost > 0, "there was a file");
        let error = trial.finish().expect_err("a file is gone");
        assert!(format!("{error:#}").contains("unsynced with seed"), "{error:#}");
    }
}
