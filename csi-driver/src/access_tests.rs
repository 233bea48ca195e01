use std::collections::HashMap;

use rustix::mount::MountAttrFlags;
use tonic::Code;

use super::{Access, is_of_many_nodes, is_shared, name_of};
use crate::proto::csi::VolumeCapability;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};

/// A capability as kubelet and the provisioner send it.
pub fn mounted(mode: Mode, flags: &[&str]) -> VolumeCapability {
    let mount_flags = flags.iter().map(ToString::to_string).collect();
    let mount = MountVolume { mount_flags, ..MountVolume::default() };
    VolumeCapability {
        access_mode: Some(AccessMode { mode: mode.into() }),
        access_type: Some(AccessType::Mount(mount)),
    }
}

/// The capability of a claim with `volumeMode: Block`.
pub fn block(mode: Mode) -> VolumeCapability {
    VolumeCapability { access_type: Some(AccessType::Block(BlockVolume {})), ..mounted(mode, &[]) }
}

#[test]
fn options_become_attributes_and_the_last_one_counts() {
    let of = |flags: &[&str]| {
        Access::parse(Some(&mounted(Mode::SingleNodeWriter, flags))).expect("good").attributes
    };
    assert_eq!(of(&[]), MountAttrFlags::empty());
    assert_eq!(of(&["defaults", "rw"]), MountAttrFlags::empty());
    assert_eq!(of(&["ro,noatime"]), MountAttrFlags::MOUNT_ATTR_RDONLY | MountAttrFlags::MOUNT_ATTR_NOATIME);
    assert_eq!(of(&["noatime", "relatime"]), MountAttrFlags::empty());
    assert_eq!(of(&["noexec", "nodev", "nosuid", "dev", "suid"]), MountAttrFlags::MOUNT_ATTR_NOEXEC);
    for option in ["sync", "uid=0", "context=system_u:object_r:t:s0", "bind", "ro,../x"] {
        let refused = Access::parse(Some(&mounted(Mode::SingleNodeWriter, &[option]))).expect_err(option);
        let named = option.rsplit(',').next().expect("a part");
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(&format!("{named:?}")), "{refused}");
    }
}

#[test]
fn every_mode_is_served_and_some_by_mounts_on_many_nodes() {
    use Mode::{
        MultiNodeMultiWriter, MultiNodeReaderOnly, MultiNodeSingleWriter, SingleNodeMultiWriter,
        SingleNodeReaderOnly, SingleNodeSingleWriter, SingleNodeWriter, Unknown,
    };
    let all = |modes: &[Mode]| {
        let capabilities: Vec<_> = modes.iter().map(|mode| mounted(*mode, &[])).collect();
        Access::check_all(&capabilities)
    };
    for (mode, name, of_many_nodes) in [
        (SingleNodeWriter, "ReadWriteOnce", false),
        (SingleNodeReaderOnly, "ReadWriteOnce", false),
        (SingleNodeSingleWriter, "ReadWriteOncePod", false),
        (SingleNodeMultiWriter, "ReadWriteOnce", false),
        (MultiNodeReaderOnly, "ReadOnlyMany", true),
        (MultiNodeSingleWriter, "ReadWriteMany", true),
        (MultiNodeMultiWriter, "ReadWriteMany", true),
    ] {
        assert_eq!(all(&[SingleNodeWriter, mode]).expect("served"), [SingleNodeWriter, mode]);
        assert_eq!((name_of(mode), is_of_many_nodes(mode)), (name, of_many_nodes));
    }
    for (bad, sentence) in
        [(&[] as &[Mode], "volume_capabilities is required"), (&[Unknown], "a known access_mode is required")]
    {
        let refused = all(bad).expect_err("refused");
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(sentence), "{bad:?}: {refused}");
    }
    let of = |mode| Access::parse(Some(&mounted(mode, &[]))).expect("good");
    assert!(of(SingleNodeSingleWriter).is_alone && !of(SingleNodeMultiWriter).is_alone);
    assert_eq!(of(SingleNodeReaderOnly).attributes, MountAttrFlags::MOUNT_ATTR_RDONLY);
    // A claim may list ReadOnlyMany first and ReadWriteOnce second.
    assert_eq!(of(MultiNodeReaderOnly).attributes, MountAttrFlags::empty());
}

#[test]
fn the_persistent_volume_says_whether_a_mount_is_shared_and_not_its_first_mode() {
    let of = |shared: Option<&str>, mode| {
        let context: HashMap<_, _> =
            shared.map(|shared| ("shared".to_string(), shared.to_string())).into_iter().collect();
        is_shared(&context, Some(&mounted(mode, &[])))
    };
    for (shared, mode, expected) in [
        (Some("true"), Mode::SingleNodeMultiWriter, true),
        (Some("true"), Mode::MultiNodeMultiWriter, true),
        (Some("false"), Mode::MultiNodeMultiWriter, false),
        (None, Mode::SingleNodeWriter, false),
        // An earlier version made these for one node at a time.
        (None, Mode::MultiNodeReaderOnly, false),
        // Made by hand: it never worked otherwise.
        (None, Mode::MultiNodeMultiWriter, true),
    ] {
        assert_eq!(of(shared, mode).expect("told"), expected, "{shared:?} {mode:?}");
    }
    let refused = of(Some("yes"), Mode::MultiNodeMultiWriter).expect_err("refused");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("use \"true\""), "{refused}");
}

#[test]
fn an_invalid_capability_is_refused() {
    let good = mounted(Mode::SingleNodeWriter, &[]);
    let typed = |access_type| VolumeCapability { access_type, ..good.clone() };
    let mount = |mount| typed(Some(AccessType::Mount(mount)));
    for (bad, sentence) in [
        (typed(None), "access_type is required"),
        (VolumeCapability { access_mode: None, ..good.clone() }, "a known access_mode is required"),
        (
            mount(MountVolume { fs_type: "ext4".into(), ..MountVolume::default() }),
            "fsType \"ext4\" is not supported",
        ),
        (
            mount(MountVolume { volume_mount_group: "../7".into(), ..MountVolume::default() }),
            "not a numeric group ID",
        ),
    ] {
        let refused = Access::parse(Some(&bad)).expect_err(sentence);
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(sentence), "{refused}");
    }
}
