//! `f`, `l`, `h`, `k`: rows of volume 0 that exist from feature level 1 on.

use alloc::vec::Vec;
use types::LayoutId;

use crate::placement::Successor;
use crate::wire::wire_struct;

/// `f`: the feature level.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Level {
    pub(crate) level: u32,
}
wire_struct!(Level { level });

/// `l`: the only layout number to which extents may be relocated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OpenLayout {
    pub(crate) layout: LayoutId,
}
wire_struct!(OpenLayout { layout });

/// `h`, by group: the group is closed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Closed {
    pub(crate) successor: Option<Successor>,
}
wire_struct!(Closed { successor });

/// `k`, by key: a record of the placement driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) value: Vec<u8>,
}
wire_struct!(Record { value });
