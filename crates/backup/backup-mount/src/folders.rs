//! The directories above the volumes: the target, its plans, their backups, and the namespaces of claims.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup_format::{Error, Manifest, ManifestName, SeriesId};
use namespace::limits::NAME_MAX;
use tokio::sync::OnceCell;
use types::{Ino, calendar};

use crate::error::RequestError;
use crate::tree::{Node, Tree};
use crate::volume::Volume;

/// The name of the link to a plan's newest complete backup.
const LATEST: &str = "latest";

/// The node of each name in a folder.
pub(crate) type Children = BTreeMap<String, u64>;

pub(crate) struct Folder {
    content: Content,
    /// In seconds since 1970; `None` for the time of mounting.
    pub(crate) time: Option<u64>,
    children: OnceCell<Children>,
}

enum Content {
    Target,
    Plan(String, Vec<SeriesId>),
    Backup(ManifestName),
    /// A backup whose manifest is known.
    Volumes(Box<Manifest>),
    Namespace(Children),
}

impl Folder {
    pub(crate) fn target() -> Node {
        Folder::node(Content::Target, None)
    }

    pub(crate) fn volumes(manifest: Box<Manifest>) -> Node {
        let time = manifest.time;
        Folder::node(Content::Volumes(manifest), Some(time))
    }

    fn node(content: Content, time: Option<u64>) -> Node {
        Node::Folder(Arc::new(Folder { content, time, children: OnceCell::new() }))
    }
}

impl Tree {
    pub(crate) async fn children<'a>(&self, folder: &'a Folder) -> Result<&'a Children, Error> {
        folder.children.get_or_try_init(|| self.read_children(&folder.content)).await
    }

    pub(crate) async fn child(&self, folder: &Folder, name: &[u8]) -> Result<u64, RequestError> {
        let name = str::from_utf8(name).map_err(|_| RequestError::NotFound)?;
        let found = if matches!(folder.content, Content::Target) && !folder.children.initialized() {
            let series = self.catalog.plans(Some(name)).await?.remove(name);
            series.map(|series| self.plan(name.to_owned(), series))
        } else {
            self.children(folder).await?.get(name).copied()
        };
        found.ok_or(RequestError::NotFound)
    }

    async fn read_children(&self, content: &Content) -> Result<Children, Error> {
        let mut children = Children::new();
        match content {
            Content::Target => {
                for (plan, series) in self.catalog.plans(None).await? {
                    children.insert(free_name(&children, &plan), self.plan(plan, series));
                }
            }
            Content::Plan(plan, series) => {
                let history = self.catalog.history(plan, series).await?;
                for backup in history.backups {
                    let name = free_name(&children, &backup_name(&backup));
                    if history.latest == Some(backup) {
                        children.insert(LATEST.to_owned(), self.add(Node::Link(name.as_str().into())));
                    }
                    children.insert(name, self.add(Folder::node(Content::Backup(backup), Some(backup.time))));
                }
            }
            Content::Backup(name) => {
                children = self.volumes_of(&self.catalog.repository.manifest(name).await?)
            }
            Content::Volumes(manifest) => children = self.volumes_of(manifest),
            Content::Namespace(claims) => children.clone_from(claims),
        }
        Ok(children)
    }

    /// The node of a plan, which is the same whether a lookup or a listing finds it first.
    fn plan(&self, name: String, series: Vec<SeriesId>) -> u64 {
        let add = |name: &String| self.add(Folder::node(Content::Plan(name.clone(), series), None));
        *self.plans.lock().entry(name).or_insert_with_key(add)
    }

    /// A volume has the path `NAMESPACE/CLAIM` if it had a claim, and otherwise its name.
    fn volumes_of(&self, manifest: &Manifest) -> Children {
        let (mut children, mut namespaces) = (Children::new(), BTreeMap::<&str, Children>::new());
        for saved in &manifest.volumes {
            let root = self.number(&Arc::new(Volume::new(&self.shared, manifest, saved)), Ino::ROOT);
            let claim = saved.claim.as_ref();
            let (folder, name) =
                match claim.and_then(|claim| claim["namespace"].as_str().zip(claim["name"].as_str())) {
                    Some((namespace, name)) => (namespaces.entry(namespace).or_default(), name),
                    None => (&mut children, saved.name.as_str()),
                };
            folder.insert(free_name(folder, name), root);
        }
        for (namespace, claims) in namespaces {
            let folder = self.add(Folder::node(Content::Namespace(claims), Some(manifest.time)));
            children.insert(free_name(&children, namespace), folder);
        }
        if manifest.is_unflushed {
            self.warnings
                .add(format!("backup {} lacks the writes that a mount had not synced", manifest.id()));
        }
        children
    }
}

/// `TIME_ID`. It has no colon, which some programs take for the end of a host's name.
fn backup_name(backup: &ManifestName) -> String {
    let [year, month, day, hour, minute, second] = calendar(backup.time);
    format!("{year}-{month:02}-{day:02}T{hour:02}{minute:02}{second:02}Z_{}", backup.id)
}

/// A valid file name for this text, which the folder does not have yet.
fn free_name(taken: &Children, text: &str) -> String {
    let base = text[..text.floor_char_boundary(NAME_MAX - 16)].replace(['/', '\0'], "_");
    let (mut name, mut number) = (base.clone(), 1);
    while matches!(name.as_str(), "" | "." | "..") || taken.contains_key(&name) {
        number += 1;
        name = format!("{base}~{number}");
    }
    name
}
