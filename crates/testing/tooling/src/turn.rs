//! Heavy commands take turns: one build and two suites run on a machine at a time, in the order of arrival.
//!
//! Builds and suites each have a queue. A suite may wait for a build, but a build never waits for a suite, and nobody waits
//! in a queue in which its thread or a parent process has a turn. So there is no deadlock.

mod queue;

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::Context;

use self::queue::Ticket;
use crate::tree;

/// How many suites may run at a time.
pub const SUITES_MAX: usize = 2;

/// The same for all users and checkouts.
const DIRECTORY: &str = "/var/tmp";

/// Tells a child process what its parents hold.
const HELD_VARIABLE: &str = "HOLDFAST_TURN";

/// What a command needs of the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// No other build runs.
    Build,
    /// At most one other suite runs.
    Suite,
    /// No other suite runs.
    AllSuites,
    /// No other suite and no build runs.
    Machine,
}

/// The last queue in which a thread has a turn. It may wait only in later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Held {
    Nothing,
    Suites,
    Builds,
}

impl Held {
    fn name(self) -> &'static str {
        match self {
            Held::Nothing => "",
            Held::Suites => "suites",
            Held::Builds => "builds",
        }
    }

    fn inherited() -> Held {
        let name = std::env::var(HELD_VARIABLE).unwrap_or_default();
        [Held::Suites, Held::Builds].into_iter().find(|held| held.name() == name).unwrap_or(Held::Nothing)
    }
}

thread_local! {
    static HELD: Cell<Held> = Cell::new(Held::inherited());
    /// The files of this thread's tickets.
    static TICKETS: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

/// The right to run. It ends when it is dropped, or when the process and its children from [`spawn`] have died.
#[must_use]
pub struct Turn {
    tickets: Vec<Ticket>,
    held_before: Held,
    stays_in_its_thread: PhantomData<*const ()>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        HELD.set(self.held_before);
        for ticket in &self.tickets {
            let own = ticket.path();
            TICKETS.with_borrow_mut(|paths| paths.retain(|path| *path != own));
        }
    }
}

/// Waits for a turn, and prints whom it waits for. Those who wait for this turn see its `purpose`.
pub fn take(need: Need, purpose: &str) -> anyhow::Result<Turn> {
    take_in(Path::new(DIRECTORY), need, purpose)
}

fn take_in(directory: &Path, need: Need, purpose: &str) -> anyhow::Result<Turn> {
    let (suites, builds) = match need {
        Need::Build => (0, 1),
        Need::Suite => (1, 0),
        Need::AllSuites => (SUITES_MAX, 0),
        Need::Machine => (SUITES_MAX, 1),
    };
    let label = format!("{purpose} (process {} in {})", std::process::id(), tree::root().display());
    let mut turn = Turn { tickets: Vec::new(), held_before: HELD.get(), stays_in_its_thread: PhantomData };
    for (queue, slots, capacity) in [(Held::Suites, suites, SUITES_MAX), (Held::Builds, builds, 1)] {
        if slots == 0 || HELD.get() >= queue {
            continue;
        }
        let path = directory.join(format!("holdfast-{}", queue.name()));
        let failed = || format!("wait for a turn in {}", path.display());
        let ticket = Ticket::draw(&path, slots, &label).with_context(failed)?;
        let say = |others: &[String]| eprintln!("== {purpose} waits for {}", others.join(", "));
        ticket.wait(capacity, say).with_context(failed)?;
        TICKETS.with_borrow_mut(|paths| paths.push(ticket.path()));
        turn.tickets.push(ticket);
        HELD.set(queue);
    }
    Ok(turn)
}

/// Starts a child process that uses this thread's turns, and keeps them if this process is killed.
pub fn spawn(command: &mut Command) -> std::io::Result<Child> {
    let child = share(command).spawn()?;
    for ticket in TICKETS.with_borrow(Vec::clone) {
        // The child runs already, and without this only a kill would end its turn early.
        let _ = queue::lend(&ticket, child.id());
    }
    Ok(child)
}

/// Lets a child process use this thread's turns.
pub(crate) fn share(command: &mut Command) -> &mut Command {
    match HELD.get() {
        Held::Nothing => command,
        held => command.env(HELD_VARIABLE, held.name()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, HELD, Held, Need, take_in};
    use crate::shell;

    #[test]
    fn nested_turns_do_not_wait_for_themselves_and_reach_child_processes() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let take = |need| take_in(dir.path(), need, "a test");
        let of_child = || shell::read(Command::new("printenv").arg(super::HELD_VARIABLE));
        HELD.set(Held::Nothing);
        let suite = take(Need::Suite)?;
        assert_eq!(take(Need::AllSuites)?.tickets.len(), 0);
        let build = take(Need::Build)?;
        assert_eq!((build.tickets.len(), take(Need::Machine)?.tickets.len()), (1, 0));
        assert_eq!(of_child()?, "builds\n");
        drop(build);
        assert_eq!(of_child()?, "suites\n");
        drop(suite);
        assert_eq!(take(Need::Machine)?.tickets.len(), 2);
        Ok(())
    }

    #[test]
    fn a_child_is_entered_in_each_ticket() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        HELD.set(Held::Nothing);
        let turn = take_in(dir.path(), Need::Machine, "a test")?;
        let mut child = super::spawn(Command::new("cat").stdin(std::process::Stdio::piped()))?;
        child.wait()?;
        for ticket in &turn.tickets {
            assert!(std::fs::read_to_string(ticket.path())?.contains(&format!("\n{} ", child.id())));
        }
        Ok(())
    }
}
