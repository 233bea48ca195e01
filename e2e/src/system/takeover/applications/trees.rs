//! Trees of small files that are made, listed, copied and removed, by system calls and by cp, find and rm.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};

use super::program::run;
use super::{Application, End, Made, World};

/// Files of a tree.
const FILES: u64 = 200;

/// Every so many rounds other programs do the work.
const PROGRAMS_EVERY: u64 = 4;

struct Trees {
    folder: PathBuf,
    round: u64,
}

/// Makes the folder for them.
pub fn make(world: &World) -> anyhow::Result<Made> {
    Ok(vec![("trees", Box::new(Trees { folder: world.folder("trees")?, round: 0 }))])
}

/// The folder of a file: three levels, unevenly filled.
fn folder_of(file: u64) -> String {
    format!("a{}/b{}/c{}", file % 3, file % 5, file % 2)
}

/// All paths of a tree, folders included.
fn paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for file in 0..FILES {
        let folder = folder_of(file);
        paths.insert(format!("{folder}/f{file}"));
        paths.extend(Path::new(&folder).ancestors().map(|path| path.display().to_string()));
    }
    paths.remove("");
    paths
}

fn plant(world: &World, root: &Path) -> anyhow::Result<()> {
    for file in 0..FILES {
        let folder = root.join(folder_of(file));
        world.timed(|| fs::create_dir_all(&folder)).context("make a folder")?;
        let path = folder.join(format!("f{file}"));
        world.timed(|| fs::write(path, folder_of(file))).context("write a file")?;
    }
    Ok(())
}

/// The tree is there, the whole tree, and nothing but the tree.
fn compare(root: &Path) -> anyhow::Result<()> {
    let mut found = BTreeSet::new();
    let mut next = vec![root.to_owned()];
    while let Some(folder) = next.pop() {
        for entry in fs::read_dir(&folder).context("list a folder")? {
            let entry = entry.context("list a folder")?;
            let path = entry.path();
            let name = path.strip_prefix(root).context("it lies in the tree")?.display().to_string();
            if entry.file_type().context("ask for a type")?.is_dir() {
                next.push(path);
            } else {
                let text = fs::read_to_string(&path).with_context(|| format!("read {name}"))?;
                ensure!(name.starts_with(&format!("{text}/")), "{name} holds {text:?}");
            }
            ensure!(found.insert(name), "{} is listed twice", entry.path().display());
        }
    }
    same(&found)
}

fn same(found: &BTreeSet<String>) -> anyhow::Result<()> {
    let right = paths();
    let (lost, risen): (Vec<_>, Vec<_>) =
        (right.difference(found).collect(), found.difference(&right).collect());
    if !lost.is_empty() || !risen.is_empty() {
        bail!("the tree lacks {lost:?}, and has {risen:?} too many");
    }
    Ok(())
}

/// `cp -a`, `find` and `rm -r` see the same tree.
fn by_programs(world: &World, tree: &Path, copy: &Path) -> anyhow::Result<()> {
    run(world, Command::new("cp").arg("-a").arg(tree).arg(copy))?;
    compare(copy).context("in the copy")?;
    let listed = run(world, Command::new("find").arg(copy).args(["-mindepth", "1", "-printf", "%P\\n"]))?;
    same(&listed.lines().map(str::to_owned).collect()).context("as find lists it")?;
    run(world, Command::new("rm").arg("-r").arg(tree).arg(copy)).map(drop)
}

impl Application for Trees {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let tree = self.folder.join(format!("tree-{}", self.round));
        self.round += 1;
        plant(world, &tree)?;
        compare(&tree)?;
        if self.round.is_multiple_of(PROGRAMS_EVERY) {
            by_programs(world, &tree, &self.folder.join("copy"))?;
        } else {
            fs::remove_dir_all(&tree).context("remove the tree")?;
        }
        let left = fs::read_dir(&self.folder).context("list the folder")?.count();
        ensure!(left == 0, "{left} names are left of removed trees");
        world.rest();
        Ok(())
    }

    fn end(self: Box<Self>, world: &World) -> anyhow::Result<End> {
        plant(world, &self.folder)?;
        compare(&self.folder)?;
        let did = format!("each a tree of {FILES} files");
        Ok(End { did, again: Box::new(move || compare(&self.folder)) })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::passes;

    #[test]
    fn trees_come_and_go() {
        passes("trees", 4);
    }
}
