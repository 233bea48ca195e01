//! Which call comes next. What it is about is there as a rule, and now and then it is not.

use super::call::{Aspect, Call, Mode, NAMES, On, Route, SLOTS, Span};
use super::lock::{BYTES, Level, Scope};
use super::tree::Tree;
use random::Random;

/// Directories lie no deeper, so that one is met again.
const DEPTH_MAX: usize = 3;

/// Files do not grow beyond this by much.
const SIZE_MAX: u64 = 400_000;

/// Draws the calls of one test.
pub struct Draw {
    random: Random,
    /// All calls are about one file and its descriptors.
    is_one_file: bool,
    /// Processes are killed meanwhile.
    is_killed: bool,
}

impl Draw {
    /// The calls of `seed`: each fourth one has those of one file.
    pub fn new(seed: u64, is_killed: bool) -> Draw {
        Draw { random: Random::new(seed), is_one_file: seed % 4 == 3, is_killed }
    }

    /// One of `clients`, but not the last one.
    pub fn client(&mut self, last: usize, clients: usize) -> usize {
        match clients {
            1 => 0,
            _ => (last + 1 + self.random.below(clients as u64 - 1) as usize) % clients,
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    fn name(&mut self) -> u8 {
        self.below(NAMES.len() as u64) as u8
    }

    /// A path that is there, or in one of eight cases may not be.
    fn path(&mut self, tree: &Tree) -> Route {
        if self.is_one_file {
            return Route(vec![0]);
        }
        let mut path = Route::default();
        loop {
            let names = tree.names_of(&path).unwrap_or_default();
            if names.is_empty() || self.below(8) == 0 {
                path.0.push(self.name());
                return path;
            }
            let (name, is_dir) = names[self.below(names.len() as u64) as usize];
            path.0.push(name);
            if !is_dir || self.below(2) == 0 {
                return path;
            }
        }
    }

    /// A path for something new.
    fn new_path(&mut self, tree: &Tree) -> Route {
        let mut path = if self.below(3) == 0 { Route::default() } else { self.path(tree) };
        let is_dir = tree.names_of(&path).is_some();
        if path.0.len() >= DEPTH_MAX || !is_dir && self.below(16) > 0 {
            path.0.truncate(DEPTH_MAX);
            path.0.pop();
        }
        path.0.push(if self.is_one_file { 0 } else { self.name() });
        path
    }

    /// A file by its path, or by a descriptor of the client.
    fn on(&mut self, tree: &Tree, client: usize) -> On {
        let open: Vec<u8> = tree.open_slots(client).filter(|open| open.2).map(|open| open.0).collect();
        if !open.is_empty() && self.below(2) == 0 {
            return On::Slot(open[self.below(open.len() as u64) as usize]);
        }
        On::Path(self.path(tree))
    }

    fn len(&mut self) -> u64 {
        // Small files lie in a row; some writes are longer than a page, and few than many.
        let most = [60, 3_000, 9_000, 100_000][self.below(4) as usize];
        1 + self.below(most)
    }

    /// The next call of a client that changes something.
    pub fn change(&mut self, tree: &Tree, client: usize) -> Call {
        let (slot, salt) = (self.below(SLOTS as u64) as u8, self.random.draw());
        let kind = if self.is_one_file { [0, 1, 65, 100][self.below(4) as usize] } else { self.below(104) };
        match kind {
            0..14 => {
                let path = if self.below(2) == 0 { self.new_path(tree) } else { self.path(tree) };
                let (create, exclusive) = (self.below(4) > 0, self.below(4) == 0);
                Call::Open { path, slot, create, exclusive, truncate: self.below(6) == 0 }
            }
            14..16 => Call::OpenDir { path: self.path(tree), slot },
            16..18 => Call::Nameless { dir: self.path(tree), slot },
            18..22 => Call::Close { slot },
            22..29 => Call::MakeDir { path: self.new_path(tree) },
            29..31 => Call::Symlink { path: self.new_path(tree) },
            31..36 => {
                let from = if self.below(3) > 0 { On::Path(self.path(tree)) } else { self.on(tree, client) };
                // After a failover it is not known whether a file without a name may get one.
                let is_removed = |slot: u8| {
                    tree.open_slots(client).any(|(open, id, _)| open == slot && tree.is_removed(id))
                };
                let from = match from {
                    On::Slot(slot) if self.is_killed && is_removed(slot) => On::Path(self.path(tree)),
                    from => from,
                };
                Call::Link { from, to: self.new_path(tree) }
            }
            36..50 => {
                let to = if self.below(2) == 0 { self.new_path(tree) } else { self.path(tree) };
                let mode = match self.below(4) {
                    0 => Mode::NoReplace,
                    1 => Mode::Exchange,
                    _ => Mode::Replace,
                };
                Call::Rename { from: self.path(tree), to, mode }
            }
            50..58 => Call::Unlink { path: self.path(tree) },
            58..62 => Call::RemoveDir { path: self.path(tree) },
            62..65 => {
                let mode = [0o600, 0o640, 0o755, 0o700][self.below(4) as usize];
                Call::Chmod { on: self.on(tree, client), mode }
            }
            65..95 => self.data(tree, client, salt),
            95..99 => {
                let (name, len) = (self.below(2) as u8, self.below(1_500));
                Call::SetXattr { on: self.on(tree, client), name, len, salt }
            }
            99 => Call::RemoveXattr { on: self.on(tree, client), name: self.below(2) as u8 },
            _ => self.lock(slot),
        }
    }

    fn lock(&mut self, slot: u8) -> Call {
        let (one, other) = (self.below(BYTES.into()) as u8, self.below(BYTES.into()) as u8);
        let scope =
            if self.below(3) == 0 { Scope::File } else { Scope::Bytes(one.min(other), one.max(other)) };
        let level = [Level::Unlocked, Level::Shared, Level::Exclusive][self.below(3) as usize];
        Call::Lock { slot, scope, level }
    }

    fn data(&mut self, tree: &Tree, client: usize, salt: u64) -> Call {
        let on = self.on(tree, client);
        let (at, len) = (self.below(SIZE_MAX / 4), self.len());
        let at = if self.below(2) == 0 { at % 9_000 } else { at };
        let span = Span { at, len };
        match self.below(15) {
            0..6 => Call::Write { on, span, salt },
            6..10 => Call::Append { on, len, salt },
            10..12 => Call::Truncate { on, size: at },
            12 => Call::Punch { on, span },
            13 => Call::Allocate { on, span },
            _ => {
                let to_at = self.below(SIZE_MAX / 4);
                Call::Copy { from: self.path(tree), span, to: self.path(tree), to_at }
            }
        }
    }

    /// A look of a client at something that the last call of another one was about.
    pub fn look(&mut self, tree: &Tree, client: usize, last: (usize, &Call)) -> Call {
        let mut seen: Vec<On> = Vec::new();
        for path in last.1.routes() {
            seen.push(On::Path(path.clone()));
            let above = path.0.split_last().map(|(_, above)| Route(above.to_vec()));
            seen.extend(above.map(On::Path));
        }
        if let Some(slot) = last.1.slot()
            && let Some((_, id, _)) = tree.open_slots(last.0).find(|open| open.0 == slot)
        {
            seen.extend(tree.path_of(id).map(On::Path));
            seen.extend(tree.open_slots(client).filter(|open| open.1 == id).map(|open| On::Slot(open.0)));
        }
        let aspect = match self.below(7) {
            0..3 => Aspect::Attributes,
            3..6 => Aspect::Content,
            _ => Aspect::Xattrs,
        };
        let on = match seen.len() {
            0 => On::Path(self.path(tree)),
            count => seen.swap_remove(self.below(count as u64) as usize),
        };
        Call::Look { on, aspect }
    }
}
