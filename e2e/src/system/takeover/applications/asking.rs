//! A latency probe: lookups of names that do not exist, one after the other. Such a call is quick unless no engine
//! serves.

use std::path::PathBuf;

use anyhow::ensure;

use super::{Application, End, Made, World};

/// Questions of a round.
const QUESTIONS: u64 = 100;

struct Asker {
    folder: PathBuf,
    asked: u64,
}

pub fn make(world: &World) -> anyhow::Result<Made> {
    Ok(vec![("asker", Box::new(Asker { folder: world.folder("asked")?, asked: 0 }))])
}

impl Application for Asker {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        for _ in 0..QUESTIONS {
            let path = self.folder.join(self.asked.to_string());
            ensure!(!world.asked(|| path.exists()), "{} is there", path.display());
            self.asked += 1;
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        Ok(())
    }

    fn end(self: Box<Self>, _: &World) -> anyhow::Result<End> {
        Ok(End { did: format!("{} names looked up", self.asked), again: Box::new(|| Ok(())) })
    }
}
