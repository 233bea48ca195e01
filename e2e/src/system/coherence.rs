//! `cargo xtask coherence`: several mounts of one volume, at work in one folder. What a call has finished on one mount, the next call
//! on any other has to show.
//!
//! The test `calls` runs random system calls, each on another mount than the one before, and compares them with a tree in memory. In
//! the others all mounts are busy at once.
//!
//! | module | has |
//! |---|---|
//! | `call`, `outcome` | the calls, and what they come to |
//! | `draw` | the random choice of calls |
//! | `tree` | the model |
//! | `client` | the real calls on a mount |
//! | `lock` | file locks, in the model and on a mount |
//! | `longest` | the duration of the longest call, and its limit |
//! | `pages` | descriptors that stay open, sendfile(2) and shared mappings |
//! | `shrink` | the search for the few calls that a failure needs |
//! | `work` | what applications do together: a log, mail, a build |
//! | `database` | one SQLite file that all mounts change |
//! | `storm` | what is hard to keep apart: renames, removals, replaced files under readers, and creators of one name |

mod call;
mod client;
pub mod database;
mod draw;
mod lock;
mod longest;
mod outcome;
mod pages;
mod shrink;
mod storm;
mod tree;
mod work;

use std::fs;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use self::call::{Aspect, Call, On};
use self::client::Client;
use self::draw::Draw;
use self::longest::Longest;
pub use self::longest::{CALL_MAX, call_max};
use self::outcome::difference;
use self::tree::Tree;

/// Calls of a round, which begins with an empty folder: so many are repeated to find out why one failed.
const ROUND: u64 = 2_000;

/// A run with fewer calls than this is a short form.
const SHORT_BELOW: u64 = 10_000;

/// Rounds between two lines of progress.
const TOLD_EVERY: u64 = 50;

/// Calls that are shown of a round that failed and does not fail again.
const SHOWN: usize = 40;

/// Arguments of `coherence`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The same directory on each mount of a volume. To check the test itself, give any local directory twice.
    #[arg(required = true, num_args = 1.., value_name = "DIR")]
    pub dirs: Vec<PathBuf>,

    /// Run only this test. May be repeated.
    #[arg(long, value_name = "TEST")]
    pub only: Vec<String>,

    /// The number of calls in the test `calls`. The other tests scale with it.
    #[arg(long, default_value_t = 100_000)]
    pub calls: u64,

    /// The number of rounds of `calls` that run at once, each in its own directory.
    #[arg(long, default_value_t = 2)]
    pub threads: u64,

    /// Repeat the tests with new seeds until this time has passed.
    #[arg(long, default_value_t = 0)]
    pub seconds: u64,

    /// Expect failovers: calls may be slow.
    #[arg(long)]
    pub patient: bool,

    /// The seed of all random choices, or `new` for a random seed. Round N with seed S makes the same choices as round 0 with
    /// seed S+N.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    pub seed: u64,

    /// The longest that a call may take without a fault.
    #[arg(skip = CALL_MAX)]
    pub call_max: Duration,

    /// The longest call of the tests that have ended.
    #[arg(skip)]
    pub longest: Arc<Longest>,
}

impl Args {
    /// One pass of all tests on these directories, without faults.
    pub fn new(dirs: Vec<PathBuf>, calls: u64, run: &super::Run) -> Args {
        let (only, longest) = (Vec::new(), Arc::default());
        Args {
            dirs,
            only,
            calls,
            threads: 2,
            seconds: 0,
            patient: false,
            seed: run.seed,
            call_max: call_max(run),
            longest,
        }
    }

    /// The same with only these tests.
    pub fn only(self, tests: &[&str]) -> Args {
        Args { only: tests.iter().map(ToString::to_string).collect(), ..self }
    }

    /// How often a test repeats its work: once per `calls_each` calls, within `range`.
    ///
    /// Below [`SHORT_BELOW`] calls, the minimum shrinks in proportion.
    fn repeats(&self, calls_each: u64, range: RangeInclusive<u64>) -> u64 {
        let min = (range.start() * self.calls.min(SHORT_BELOW)).div_ceil(SHORT_BELOW).max(1);
        (self.calls / calls_each).clamp(min, *range.end())
    }
}

type Test = (&'static str, fn(&Args) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("calls", calls),
    ("descriptors", pages::descriptors),
    ("sendfile", pages::sendfile),
    ("mappings", pages::mappings),
    ("counter", pages::counter),
    ("racing", pages::racing),
    ("records", work::records),
    ("mail", work::mail),
    ("build", work::build),
    ("database", database::run),
    ("replaced", storm::replaced),
    ("renamed", storm::renamed),
    ("created", storm::created),
    ("removed", storm::removed),
];

/// The model of all calls, and the tests of cached pages.
pub const CACHE_TESTS: &[&str] = &["calls", "descriptors", "sendfile", "mappings", "counter", "racing"];

/// Runs the tests one after the other. After an error the folder of that one stays.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let names: Vec<&str> = TESTS.iter().map(|(name, _)| *name).collect();
    for name in &args.only {
        ensure!(names.contains(&name.as_str()), "there is no test {name}; there are {}", names.join(", "));
    }
    let is_chosen = |name: &str| args.only.is_empty() || args.only.iter().any(|only| only == name);
    let (began, mut pass, mut passes) = (Instant::now(), args.clone(), 0);
    while passes == 0 || began.elapsed() < Duration::from_secs(args.seconds) {
        for (name, test) in TESTS.iter().filter(|(name, _)| is_chosen(name)) {
            test(&pass)
                .with_context(|| format!("{name}, with seed {} and {} calls", pass.seed, pass.calls))?;
        }
        pass.seed = pass.seed.wrapping_add(args.calls.div_ceil(ROUND));
        passes += 1;
    }
    if args.seconds > 0 {
        let (took, longest) = (began.elapsed(), args.longest.millis());
        println!(
            "coherence: {passes} passes in {took:.0?}: 0 violations; the longest call took {longest} ms"
        );
    }
    Ok(())
}

/// A new folder on all mounts.
fn folder(args: &Args, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let dirs: Vec<PathBuf> = args.dirs.iter().map(|dir| dir.join(format!("coherence-{name}"))).collect();
    let first = dirs.first().context("there is no mount")?;
    fs::create_dir(first).with_context(|| format!("make {}", first.display()))?;
    ensure!(
        dirs.iter().all(|dir| dir.is_dir()),
        "{} is not on all mounts: are they one volume's?",
        first.display()
    );
    Ok(dirs)
}

/// Does something so many times at once.
pub fn each(numbers: Range<usize>, what: impl Fn(usize) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let what = &what;
    std::thread::scope(|scope| {
        let workers: Vec<_> = numbers.map(|number| scope.spawn(move || what(number))).collect();
        let done =
            workers.into_iter().map(|worker| worker.join().unwrap_or_else(|_| bail!("a thread panicked")));
        // All have ended when one is looked at.
        done.collect::<Vec<_>>().into_iter().collect()
    })
}

/// A call of a client, by its number.
type Step = (usize, Call);

/// What was wrong, and where.
#[derive(Debug)]
struct Wrong(String);

/// A folder that is the same on all mounts, and the tree that it should be.
struct World {
    tree: Tree,
    clients: Vec<Client>,
}

impl World {
    fn new(Args { dirs, .. }: &Args, name: &str) -> anyhow::Result<World> {
        let first = dirs.first().context("there is no mount")?;
        // As the model has it, whatever the umask is.
        fs::DirBuilder::new()
            .mode(0o700)
            .create(first.join(name))
            .with_context(|| format!("make {name} in {}", first.display()))?;
        let clients: Vec<Client> = dirs.iter().map(|dir| Client::new(dir.join(name))).collect();
        Ok(World { tree: Tree::new(dirs.len()), clients })
    }

    fn step(&mut self, (client, call): &Step) -> Result<(), Wrong> {
        let Some(expected) = self.tree.run(*client, call) else { return Ok(()) };
        let (found, stamp) = self.clients[*client].run(call);
        let wrong = difference(&found, &expected).or_else(|| {
            let Call::Look { on, .. } = call else { return None };
            self.tree.note(*client, on, stamp?).err()
        });
        wrong.map_or(Ok(()), |wrong| Err(Wrong(format!("client {}, {call}: {wrong}", client + 1))))
    }

    /// A look at everything by every client.
    fn looks(&self) -> Vec<Step> {
        let mut looks = Vec::new();
        for path in self.tree.every_path() {
            for client in 0..self.clients.len() {
                for aspect in [Aspect::Attributes, Aspect::Content, Aspect::Xattrs] {
                    looks.push((client, Call::Look { on: On::Path(path.clone()), aspect }));
                }
            }
        }
        looks
    }

    /// Removes the folder, by the last client, and sees that it is gone for the first.
    fn end(self) -> anyhow::Result<()> {
        let (Some(last), Some(first)) = (self.clients.last(), self.clients.first()) else { return Ok(()) };
        fs::remove_dir_all(last.dir()).with_context(|| format!("remove {}", last.dir().display()))?;
        ensure!(!first.dir().exists(), "{} is there after its removal", first.dir().display());
        Ok(())
    }
}

/// Random calls on all mounts.
fn calls(args: &Args) -> anyhow::Result<()> {
    let rounds = args.calls.div_ceil(ROUND);
    let (next, failed, longest) = (AtomicU64::new(0), AtomicBool::new(false), Longest::default());
    each(0..args.threads.max(1) as usize, |_| {
        while !failed.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= rounds {
                break;
            }
            let calls = ROUND.min(args.calls - number * ROUND);
            let done = round(args, args.seed + number, calls, &longest);
            failed.fetch_or(done.is_err(), Ordering::Relaxed);
            done?;
            if (number + 1) % TOLD_EVERY == 0 && number + 1 < rounds {
                println!("coherence: {} of {} calls", (number + 1) * ROUND, args.calls);
            }
        }
        Ok(())
    })?;
    let (calls, longest) = (args.calls, longest.check(args)?);
    println!("coherence: {calls} calls, none longer than {longest} ms on {} mounts: right", args.dirs.len());
    Ok(())
}

fn round(
    args @ Args { dirs, patient, .. }: &Args,
    seed: u64,
    calls: u64,
    longest: &Longest,
) -> anyhow::Result<()> {
    let name = format!("coherence-{seed}");
    let mut world = World::new(args, &name)?;
    let (mut draw, mut steps): (Draw, Vec<Step>) = (Draw::new(seed, *patient), Vec::new());
    let mut wrong = None;
    while (steps.len() as u64) < calls && wrong.is_none() {
        let client = draw.client(steps.last().map_or(0, |last| last.0), dirs.len());
        let call = match steps.last() {
            Some((before, last)) if !matches!(last, Call::Look { .. } | Call::Lock { .. }) => {
                draw.look(&world.tree, client, (*before, last))
            }
            _ => draw.change(&world.tree, client),
        };
        steps.push((client, call));
        wrong = longest.time(|| world.step(&steps[steps.len() - 1])).err();
    }
    if wrong.is_none() {
        for look in world.looks() {
            steps.push(look);
            wrong = longest.time(|| world.step(&steps[steps.len() - 1])).err();
            if wrong.is_some() {
                break;
            }
        }
    }
    let Some(Wrong(wrong)) = wrong else { return world.end() };
    println!("coherence: seed {seed}, call {}: {wrong}", steps.len());
    let (what, shown) = match shrink::shrink(args, &name, &steps) {
        Some(few) => ("these calls do it again", few),
        None => ("it does not happen again with the same calls; the last were", {
            steps.split_off(steps.len().saturating_sub(SHOWN))
        }),
    };
    let shown: Vec<String> = shown.iter().map(|(client, call)| format!("  {}: {call}", client + 1)).collect();
    bail!("seed {seed}: {wrong}; {what}:\n{}", shown.join("\n"))
}
