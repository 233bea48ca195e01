//! The block devices of a group of nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Quantity, spelling};

/// Block devices on some nodes. A device is used if it is blank or a disk of this cluster, and skipped otherwise.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceSet {
    /// Labels of the storage nodes to which the set applies. Default: all storage nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Paths of devices, or patterns below `/dev/disk` such as `/dev/disk/by-id/nvme-Samsung_*`.
    #[schemars(length(min = 1, max = 64), inner(regex(pattern = "^/dev/.+$")))]
    pub paths: Vec<String>,
    /// Skip new devices that are smaller than this, for example `500Gi`. Default: 256Mi.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub min_size: Option<Quantity>,
    /// Skip new devices that are larger than this. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub max_size: Option<Quantity>,
    /// The class of the devices: `nvme`, `ssd` or `hdd`. Default: the class that the kernel reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(nvme|ssd|hdd)$"))]
    pub class: Option<String>,
}
