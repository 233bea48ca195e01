//! Finds the few calls that a failure needs (delta debugging, Zeller 1999): parts of a sequence are left out as long as it fails.

use std::time::{Duration, Instant};

use super::{Args, Step, World};

/// How long it may take.
const WITHIN: Duration = Duration::from_secs(30);

/// The steps without most of those that do not matter; `None` if the whole sequence does not fail again.
pub fn shrink(args: &Args, name: &str, steps: &[Step]) -> Option<Vec<Step>> {
    let began = Instant::now();
    let mut tries = 0;
    let mut failing = |steps: &[Step]| {
        tries += 1;
        fails(args, &format!("{name}-{tries}"), steps)
    };
    let mut few = steps[..failing(steps)?].to_vec();
    let mut part = few.len() / 2;
    while part > 0 {
        let mut at = 0;
        while at < few.len() {
            if began.elapsed() > WITHIN {
                return Some(few);
            }
            let less = [&few[..at], &few[few.len().min(at + part)..]].concat();
            match failing(&less) {
                Some(len) => few = less[..len].to_vec(),
                None => at += part,
            }
        }
        part /= 2;
    }
    Some(few)
}

/// Up to and with which step a sequence fails, in a folder of its own.
fn fails(args: &Args, name: &str, steps: &[Step]) -> Option<usize> {
    let mut world = World::new(args, name).ok()?;
    let failed = steps.iter().position(|step| world.step(step).is_err());
    // What is left is removed with the rest.
    let _ = world.end();
    failed.map(|at| at + 1)
}
