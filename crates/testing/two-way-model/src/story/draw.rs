//! Draws stories in which the calls of the two sites are likely to concern the same files.

use namespace::FileKind;
use random::Random;

use super::Story;
use crate::calls::Versions;
use crate::cluster::Cluster;
use crate::world::{NAMES, World};

impl Story {
    pub(crate) fn draw(start: &World, seed: u64) -> Story {
        let (mut common, versions) = {
            let state = start.state();
            (state.sites[0].clone(), state.versions.clone())
        };
        let mut author = Author { random: Random::new(seed), versions, recent: Vec::new() };
        let [mut before, mut apart, mut closings, mut resolutions]: [Vec<String>; 4] = Default::default();
        for _ in 0..author.random.pick(&[0, 0, 1, 3]) {
            before.extend(author.act(&mut common, 0));
        }
        before.extend(author.random.percent(50).then(|| "turn".into()));
        before.extend(author.random.percent(10).then(|| "slowly".into()));

        let (mut sites, first) = ([common.clone(), common], author.random.below(2) as usize);
        for step in 0..author.random.pick(&[2, 3, 4, 6, 9]) {
            let site = if step < 2 { first ^ step } else { author.random.below(2) as usize };
            apart.extend(author.act(&mut sites[site], site));
        }

        let random = &mut author.random;
        closings.extend(random.percent(30).then(|| format!("{} close 0", random.pick(&NAMES))));
        for number in 0..random.pick(&[1, 1, 3]) {
            for site in NAMES {
                let choice = random.pick(&["winner", "loser"]);
                resolutions.extend(random.percent(85).then(|| format!("{site} keep {number} {choice}")));
            }
        }
        Story([before, apart, closings, resolutions])
    }
}

struct Author {
    random: Random,
    versions: Versions,
    /// The paths that earlier calls have named, at either site.
    recent: Vec<String>,
}

impl Author {
    /// Does one thing that a user does, and returns its calls.
    fn act(&mut self, cluster: &mut Cluster, site: usize) -> Vec<String> {
        for _ in 0..10 {
            let mut calls = self.calls(cluster);
            if self.versions.call(cluster, &calls[0]) {
                let rest = calls.split_off(1);
                calls.extend(rest.into_iter().filter(|call| self.versions.call(cluster, call)));
                let paths = calls.iter().flat_map(|call| call.split(' ').skip(1));
                let paths =
                    paths.filter(|word| word.starts_with(char::is_alphabetic) && !word.ends_with('~'));
                self.recent.extend(paths.map(String::from));
                return calls.iter().map(|call| format!("{} {call}", NAMES[site])).collect();
            }
        }
        Vec::new()
    }

    fn calls(&mut self, cluster: &Cluster) -> Vec<String> {
        let (old, new) = (self.existing(cluster, None), self.new_name(cluster));
        let file = self.existing(cluster, Some(FileKind::File));
        let dir = self.existing(cluster, Some(FileKind::Directory));
        let user = self.random.pick(&[1, 2]);
        let mode = self.random.pick(&["700", "700", "755", "770", "777"]);
        match self.random.below(25) {
            0..=2 => vec![format!("write {file} 0 8")],
            3 | 4 => vec![format!("write {file}~ 0 8"), format!("mv {file}~ {file}")],
            5 | 6 => vec![format!("write {new} 0 8")],
            7 => {
                vec![format!("write {new} 0 8"), format!("give {new} {user}"), format!("chmod {new} {mode}")]
            }
            8 => vec![format!("mkdir {new}"), format!("write {new}/f 0 8")],
            9 | 10 => vec![
                format!("mkdir {new}"),
                format!("give {new} {user}"),
                format!("chmod {new} {mode}"),
                format!("write {new}/{} 0 8", self.random.pick(&["f", "a"])),
            ],
            11 | 12 => vec![format!("rm {dir}")],
            13 => vec![format!("rm {file}")],
            14 => vec![format!("rm {dir}"), format!("mkdir {dir}")],
            15 | 16 => vec![format!("mv {dir} {new}")],
            17 => vec![format!("mv {file} {new}")],
            18 => {
                vec![format!("{} {old} {}", self.random.pick(&["mv", "swap"]), self.existing(cluster, None))]
            }
            19 => vec![format!("ln {file} {new}")],
            20 | 21 => vec![format!("chmod {old} {mode}")],
            22 => vec![format!("give {old} {user}")],
            23 => vec![format!("mv {file} {new}"), format!("write {file} 0 8")],
            _ => vec![format!("touch {file}")],
        }
    }

    /// A path that exists; often one at, above or below a recent one.
    fn existing(&mut self, cluster: &Cluster, kind: Option<FileKind>) -> String {
        let attrs = cluster.attrs();
        let paths = attrs.iter().filter(|(_, attr)| kind.is_none_or(|kind| attr.kind == kind));
        let all: Vec<&str> = paths.map(|(path, _)| path.as_str()).collect();
        let is_near = |path: &&str| {
            self.recent.iter().any(|recent| recent.starts_with(path) || path.starts_with(recent))
        };
        let near: Vec<&str> = all.iter().copied().filter(is_near).collect();
        match (near.is_empty() || self.random.percent(25), all.is_empty()) {
            (false, _) => self.random.pick(&near).into(),
            (true, false) => self.random.pick(&all).into(),
            (true, true) => "a".into(),
        }
    }

    /// A path that is probably free here; often one that the other site has used.
    fn new_name(&mut self, cluster: &Cluster) -> String {
        let free: Vec<&str> =
            self.recent.iter().map(String::as_str).filter(|path| cluster.stat(path).is_none()).collect();
        if !free.is_empty() && self.random.percent(45) {
            return self.random.pick(&free).into();
        }
        let name = self.random.pick(&["a", "b"]);
        match self.random.percent(25) {
            true => name.into(),
            false => format!("{}/{name}", self.existing(cluster, Some(FileKind::Directory))),
        }
    }
}
