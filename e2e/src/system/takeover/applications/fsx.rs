//! The program fsx, seed after seed: random operations on one file, compared with a copy in memory.

use std::path::Path;

use anyhow::{Context, ensure};

use super::program::run;
use super::{Application, End, Made, World};
use crate::system::fsx::{command, configure};

/// Operations of a seed: few enough that a round ends soon beside all other applications, even in a dev build.
const OPERATIONS: u64 = 200;

struct Fsx {
    seed: u64,
}

/// Refuses if the program is not installed.
pub fn make(world: &World) -> anyhow::Result<Made> {
    configure(&world.outside)?;
    let program = command(&world.outside, &world.mount, 0, 0);
    let program = Path::new(program.get_program());
    ensure!(program.exists(), "{} is not installed", program.display());
    Ok(vec![("fsx", Box::new(Fsx { seed: world.seed }))])
}

impl Application for Fsx {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let file = world.mount.join(format!("fsx-{}", self.seed));
        run(world, &command(&world.outside, &file, self.seed, OPERATIONS))?;
        std::fs::remove_file(file).context("remove its file")?;
        self.seed += 1;
        Ok(())
    }

    fn end(self: Box<Self>, world: &World) -> anyhow::Result<End> {
        let did = format!("{OPERATIONS} operations each, seeds {} to {}", world.seed, self.seed);
        // Its files are gone.
        Ok(End { did, again: Box::new(|| Ok(())) })
    }
}
