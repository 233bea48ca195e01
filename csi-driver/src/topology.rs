//! CSI topology: the node of a volume with strict locality. All other volumes are accessible from every node.

use tonic::Status;
use types::{Redundancy, VolumeLocality, VolumeOptions};
use volume_api::{NODE_LABEL, node_label};

use crate::access::{is_of_many_nodes, name_of};
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::{CreateVolumeRequest, Topology};

/// The topology that consists of one node.
pub fn of_node(node: &str) -> Topology {
    Topology { segments: [(NODE_LABEL.to_owned(), node_label(node))].into() }
}

/// If the new volume is strict, gives it one copy and the node that the scheduler has selected.
///
/// A clone must be on the node of its source, and a class may name a node. The selected node is then ignored: Kubernetes sees
/// the PersistentVolume's affinity and schedules the pod again. After an error, it could select the same wrong node forever.
pub fn choose_node(
    options: &mut VolumeOptions,
    request: &CreateVolumeRequest,
    modes: &[Mode],
) -> Result<(), Status> {
    if options.locality() != VolumeLocality::Strict {
        return Ok(());
    }
    if let Some(mode) = modes.iter().find(|mode| is_of_many_nodes(**mode)) {
        return Err(Status::invalid_argument(format!(
            "a volume with strict locality is used on one node and does not support {}; use ReadWriteOnce, or another StorageClass",
            name_of(*mode)
        )));
    }
    options.redundancy.get_or_insert(Redundancy::copies(1));
    if request.volume_content_source.is_some() || options.node().is_some() {
        return Ok(());
    }
    let mut offered =
        request.accessibility_requirements.iter().flat_map(|all| all.preferred.iter().chain(&all.requisite));
    let node = offered.find_map(|topology| topology.segments.get(NODE_LABEL)).ok_or_else(|| {
        Status::invalid_argument(
            "a volume with strict locality needs a node; use a StorageClass with volumeBindingMode: WaitForFirstConsumer, and the chart value topology.enabled=true",
        )
    })?;
    let invalid = |error: types::OptionError| Status::invalid_argument(error.to_string());
    options.set(VolumeOptions::NODE, node).map_err(invalid)?;
    options.check_placement().map_err(invalid)
}
