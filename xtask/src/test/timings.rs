//! The time of each build and suite.

use std::time::{Duration, Instant};

/// Steps that take less than this are left out of the final table.
const LISTED_MIN: Duration = Duration::from_secs(5);

/// The steps of a run so far.
pub struct Timings {
    began: Instant,
    steps: Vec<(String, Duration)>,
}

impl Timings {
    /// Starts the clock.
    pub fn start() -> Timings {
        Timings { began: Instant::now(), steps: Vec::new() }
    }

    /// Runs a step, and records and prints its time.
    pub fn step<T>(&mut self, name: &str, run: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        println!("== {name} ...");
        let began = Instant::now();
        let result = run()?;
        self.record(name, began, "done");
        Ok(result)
    }

    /// Records and prints a step that has just ended with this outcome.
    pub fn record(&mut self, name: &str, began: Instant, outcome: &str) {
        let took = began.elapsed();
        println!("== {name}: {outcome} in {:.1} s (at {})", took.as_secs_f64(), clock(self.began.elapsed()));
        self.steps.push((name.to_owned(), took));
    }

    /// Prints the steps, slowest first, and the total.
    pub fn print(mut self) {
        self.steps.sort_by_key(|(_, took)| std::cmp::Reverse(*took));
        println!("== time (minutes:seconds)");
        for (name, took) in self.steps.iter().filter(|(_, took)| *took >= LISTED_MIN) {
            println!("{:>7}  {name}", clock(*took));
        }
        println!("{:>7}  total", clock(self.began.elapsed()));
    }
}

fn clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}
