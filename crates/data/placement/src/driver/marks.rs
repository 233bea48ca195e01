//! Records the marks of spot and tainted nodes, and which of these nodes are avoided.

use std::collections::{BTreeMap, BTreeSet};

use status::marks::{MarkedNode, NodeMark};

use super::{Driver, DriverError};
use crate::plan::avoidance;
use crate::records::{MarkRecord, mark_key};
use crate::view::View;

/// The most records that one request writes. The operator's next request writes the rest.
const WRITES_MAX: usize = 256;

impl Driver {
    /// Replaces the marks of all nodes. Durable on return.
    pub(crate) async fn set_marks(&self, marks: &BTreeMap<String, NodeMark>) -> Result<(), DriverError> {
        let _changing = self.lock_changes().await;
        let (view, known) = (self.view(), self.records().marks.clone());
        let mut changes: Vec<(String, Option<MarkRecord>)> = known
            .keys()
            .filter(|node| !marks.contains_key(*node))
            .map(|node| (mark_key(node), None))
            .collect();
        for (node, mark) in marks {
            let old = known.get(node);
            // A node without disks must not get data between their arrival and the next decision.
            let is_avoided = old.map_or(view.find_node(node).is_none(), |old| old.is_avoided);
            let new = MarkRecord { mark: *mark, is_avoided };
            changes.extend((old != Some(&new)).then(|| (mark_key(node), Some(new))));
        }
        for (key, record) in changes.into_iter().take(WRITES_MAX) {
            match record {
                Some(record) => self.put_record(&key, &record).await?,
                None => self.delete_record(&key).await?,
            }
        }
        self.update_avoidance(&self.view()).await
    }

    /// Decides again which marked nodes are avoided. The caller holds `changing`.
    pub(super) async fn update_avoidance(&self, view: &View) -> Result<(), DriverError> {
        if !view.is_settled || view.nodes.iter().all(|node| node.mark.is_none()) {
            return Ok(());
        }
        let needed = avoidance::needed(view);
        for (at, node) in view.nodes.iter().enumerate() {
            let is_avoided = !needed.contains(&at);
            if let Some(old) = node.mark.filter(|old| old.is_avoided != is_avoided) {
                tracing::info!(node = node.name, mark = %old.mark, is_avoided, "the use of a marked node has changed");
                self.put_record(&mark_key(&node.name), &MarkRecord { is_avoided, ..old }).await?;
            }
        }
        Ok(())
    }

    /// All marked nodes, also those without disks.
    pub(crate) fn marked_nodes(&self, view: &View) -> Vec<MarkedNode> {
        let groups = view.groups.iter().filter(|group| !group.place.is_pinned && group.bytes > 0);
        let with_data: BTreeSet<usize> =
            groups.flat_map(|group| group.disks()).filter_map(|disk| view.disks[disk].node).collect();
        let report = |(name, record): (&String, &MarkRecord)| MarkedNode {
            name: name.clone(),
            mark: record.mark,
            is_avoided: record.is_avoided,
            has_data: view.find_node(name).is_some_and(|node| with_data.contains(&node)),
        };
        self.records().marks.iter().map(report).collect()
    }
}
