//! The number of threads and the memory plan of this process.
//!
//! A server sets them once, before it starts its runtime. Commands, tests and simulations never do, so they get
//! [`Sizing::DEFAULT`] on every machine.

use std::sync::OnceLock;

use crate::MemoryPlan;

static CURRENT: OnceLock<Sizing> = OnceLock::new();

/// How much of the machine a process uses under load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizing {
    /// The number of worker threads, at least 1.
    pub threads: usize,
    /// The memory budget and its parts.
    pub plan: MemoryPlan,
}

impl Sizing {
    /// The sizing of a machine with two cores.
    pub const DEFAULT: Sizing = Sizing { threads: 2, plan: MemoryPlan::DEFAULT };

    /// Makes this the sizing of the process. Returns `false`, and changes nothing, if another one was set before.
    pub fn install(self) -> bool {
        *CURRENT.get_or_init(|| self) == self
    }
}

/// The sizing of this process.
pub fn sizing() -> Sizing {
    CURRENT.get().copied().unwrap_or(Sizing::DEFAULT)
}
