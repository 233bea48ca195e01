//! The label by which Kubernetes finds the node of a volume with strict locality.

/// The key of the label. Kubelet sets it when the CSI driver registers.
pub const NODE_LABEL: &str = "topology.holdfast.io/node";

/// The length limit of a label's value. A node's name may be longer.
pub const NODE_LABEL_MAX: usize = 63;

/// The value of [`NODE_LABEL`] on this node: its name, or if that is too long, its beginning and a hash.
///
/// PersistentVolumes store the result, so it must never change.
pub fn node_label(node: &str) -> String {
    if node.len() <= NODE_LABEL_MAX {
        return node.to_owned();
    }
    let fnv1a = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let suffix = format!("-{:016x}", node.bytes().fold(0xcbf2_9ce4_8422_2325, fnv1a));
    node.chars().take(NODE_LABEL_MAX - suffix.len()).chain(suffix.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::node_label;

    #[test]
    fn every_node_name_has_a_valid_label_of_its_own() {
        let longest = "n".repeat(63);
        assert_eq!(node_label(&longest), longest);
        assert_eq!(node_label(&format!("{longest}a")), format!("{}-078b7a3dde92c5d8", &longest[..46]));
        assert_ne!(node_label(&format!("{longest}a")), node_label(&format!("{longest}b")));
    }
}
