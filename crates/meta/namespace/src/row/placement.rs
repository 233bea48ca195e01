//! The cluster-wide rows of the kinds `f`, `l`, `h` and `k`, which exist from feature level 1 on.

use alloc::vec::Vec;
use types::LayoutId;

use crate::placement::Successor;
use crate::wire::wire_struct;

/// The row with the cluster's feature level (`f`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Level {
    pub(crate) level: u32,
}
wire_struct!(Level { level });

/// The open layout row (`l`): the only layout number to which extents may be relocated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OpenLayout {
    pub(crate) layout: LayoutId,
}
wire_struct!(OpenLayout { layout });

/// The row that marks a placement group as closed (`h`), keyed by group ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Closed {
    pub(crate) successor: Option<Successor>,
}
wire_struct!(Closed { successor });

/// A key-value record (`k`) that the placement driver stores. The state machine does not interpret it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) value: Vec<u8>,
}
wire_struct!(Record { value });
