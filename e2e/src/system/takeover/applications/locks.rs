//! Locks of all three kinds, for which several processes compete: never granted twice, never lost, released by close
//! and exit; and a deadlock of record locks is reported.

use super::program::{Rounds, compile};
use super::{Application, Made, World};

/// Names, and what the program calls them.
const KINDS: [(&str, &str); 3] = [("posix locks", "posix"), ("ofd locks", "ofd"), ("flock locks", "flock")];

/// A program for each kind. It runs the processes that compete.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let program = compile(world, "locks", include_str!("locks.c"))?;
    let make = |(name, kind): (&'static str, &str)| {
        let file = world.mount.join(format!("locked-{kind}"));
        (name, Box::new(Rounds::new(&program, &[kind], file)) as Box<dyn Application>)
    };
    Ok(KINDS.into_iter().map(make).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use crate::system::takeover::applications::tests::{Trial, passes};

    #[test]
    fn locks_exclude() {
        passes("locks", 3);
    }

    #[test]
    fn a_lost_count_is_found() {
        let trial = Trial::start("locks", 1);
        let file = std::fs::File::options().write(true).open(trial.mount().join("locked-ofd")).expect("open");
        file.write_all_at(&[255; 16], 0).expect("write");
        let error = trial.finish().expect_err("the count is wrong");
        assert!(format!("{error:#}").contains("ofd locks with seed"), "{error:#}");
    }
}
