//! A site's files at one moment, each with an identity that is the same at both sites and owes nothing to the merge's ledger.
//!
//! A directory is recognized by its inode number at either site. A file is recognized by its bytes, which are unique.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{ACCESS_ACL, Answer, Attr, FileKind, Query};
use two_way::algorithm::CONFLICTS_DIRECTORY;
use types::Ino;

use crate::cluster::{Cluster, VOLUME};

/// The site and the inode number under which a file or directory was first seen.
pub(crate) type Identity = (usize, Ino);

/// One name of a file or directory.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) path: String,
    /// Two for directories that were joined. None for what the merge has made, such as reports.
    pub(crate) identities: BTreeSet<Identity>,
    pub(crate) attr: Attr,
    pub(crate) content: Option<u64>,
    /// Its access control list in the format of Linux; empty if it has none.
    pub(crate) acl: Vec<u8>,
    /// The identities of its directory.
    pub(crate) parent: BTreeSet<Identity>,
}

impl Item {
    pub(crate) fn name(&self) -> &str {
        self.path.rsplit_once('/').map_or(&self.path, |(_, name)| name)
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.attr.kind == FileKind::Directory
    }

    /// Whether it is among the users' files, and not among the conflicts.
    pub(crate) fn is_in_place(&self) -> bool {
        !self.path.starts_with(CONFLICTS_DIRECTORY)
    }

    /// Whether both are the same file or directory, in any version and under any name.
    pub(crate) fn is(&self, other: &Item) -> bool {
        !self.identities.is_disjoint(&other.identities)
    }

    pub(crate) fn is_beside(&self, other: &Item) -> bool {
        !self.parent.is_disjoint(&other.parent)
    }

    /// Whether both have the same name in the same directory, wherever that has moved.
    pub(crate) fn has_name_of(&self, other: &Item) -> bool {
        self.is_beside(other) && self.name() == other.name()
    }
}

/// All items but the root, by path.
#[derive(Clone, Debug)]
pub(crate) struct View(BTreeMap<String, Item>);

impl View {
    pub(crate) fn items(&self) -> impl Iterator<Item = &Item> {
        self.0.values()
    }

    pub(crate) fn in_place(&self) -> impl Iterator<Item = &Item> {
        self.items().filter(|item| item.is_in_place())
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Item> {
        self.0.get(path)
    }

    /// The directories above an item, from its own upward.
    pub(crate) fn ancestors<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        item.path.rmatch_indices('/').filter_map(|(end, _)| self.get(&item.path[..end]))
    }

    /// The names that a file or directory has here.
    pub(crate) fn names_of<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        self.items().filter(|other| other.is(item))
    }

    pub(crate) fn has(&self, item: &Item) -> bool {
        self.names_of(item).next().is_some()
    }

    /// Whether the same file or directory has the same name here.
    pub(crate) fn has_entry(&self, item: &Item) -> bool {
        self.names_of(item).any(|other| other.has_name_of(item))
    }

    pub(crate) fn contents(&self) -> BTreeSet<u64> {
        self.items().filter_map(|item| item.content).collect()
    }
}

/// Remembers the identities of all that applications have made.
#[derive(Default)]
pub(crate) struct Observer {
    inodes: BTreeMap<(usize, Ino), Identity>,
    /// All identities of each directory when the sites were last equal. One that was joined has two.
    directories: BTreeMap<(usize, Ino), BTreeSet<Identity>>,
    contents: BTreeMap<u64, Identity>,
}

impl Observer {
    /// Looks at two equal sites for the first time.
    pub(crate) fn meet(&mut self, sites: &[Cluster; 2]) -> View {
        self.inodes.extend([0, 1].map(|site| ((site, Ino::ROOT), (0, Ino::ROOT))));
        let view = self.learn(sites, 0);
        for (path, attr) in sites[1].attrs() {
            self.inodes.insert((1, attr.ino), (0, view.0[&path].attr.ino));
        }
        view
    }

    /// Looks at a site that only applications have changed.
    pub(crate) fn learn(&mut self, sites: &[Cluster; 2], site: usize) -> View {
        for attr in sites[site].attrs().values() {
            let identity = *self.inodes.entry((site, attr.ino)).or_insert((site, attr.ino));
            self.contents.extend(sites[site].file(attr).content.map(|content| (content, identity)));
        }
        self.look(sites, site)
    }

    /// Looks at one site.
    pub(crate) fn look(&self, sites: &[Cluster; 2], site: usize) -> View {
        self.view(&sites[site], |_, attr| self.identities(site, attr.ino).collect())
    }

    /// Looks at two equal sites. A directory that one of them has made again keeps its inode at the other.
    pub(crate) fn look_at_both(&self, sites: &[Cluster; 2]) -> View {
        let west = sites[1].attrs();
        self.view(&sites[0], |path, attr| {
            self.identities(0, attr.ino).chain(self.identities(1, west[path].ino)).collect()
        })
    }

    /// Remembers the directories of two equal sites under their new inodes too.
    pub(crate) fn follow(&mut self, sites: &[Cluster; 2], view: &View) {
        for (site, cluster) in sites.iter().enumerate() {
            for (path, attr) in cluster.attrs() {
                if attr.kind == FileKind::Directory {
                    self.directories.insert((site, attr.ino), view.0[&path].identities.clone());
                }
            }
        }
    }

    fn identities(&self, site: usize, dir: Ino) -> impl Iterator<Item = Identity> {
        self.directories.get(&(site, dir)).into_iter().flatten().chain(self.inodes.get(&(site, dir))).copied()
    }

    fn view(&self, cluster: &Cluster, recognize: impl Fn(&str, &Attr) -> BTreeSet<Identity>) -> View {
        let mut items = BTreeMap::<String, Item>::new();
        for (path, attr) in cluster.attrs() {
            let content = cluster.file(&attr).content;
            let identities = match attr.kind {
                FileKind::Directory => recognize(&path, &attr),
                _ => content.and_then(|content| self.contents.get(&content)).copied().into_iter().collect(),
            };
            let parent = match path.rsplit_once('/') {
                Some((dir, _)) => items[dir].identities.clone(),
                None => BTreeSet::from([(0, Ino::ROOT)]),
            };
            // A report has bytes, but is no version.
            let content = content.filter(|_| !identities.is_empty());
            let query = Query::GetXattr { volume: VOLUME, ino: attr.ino, name: ACCESS_ACL.into() };
            let acl = if let Answer::Bytes(bytes) = cluster.ask(&query) { bytes } else { Vec::new() };
            items.insert(path.clone(), Item { path, identities, attr, content, acl, parent });
        }
        View(items)
    }
}
