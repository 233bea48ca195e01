//! Lists, restores and deletes the earlier keys of encrypted volumes.

use anyhow::bail;
use namespace::{Command, EarlierKey, Envelope, KeyChange, PlacementChange, Reply};
use status::admin::AdminAnswer;
use status::keys::{EarlierKeyReport, KeyAction, KeyRequest, KeysReport};
use status::problem::{Code, Problem};
use types::{Errno, Feature, KmsWrapped};

use super::admin::Admin;

/// The version of the master key that a wrapped key names. Those of AWS KMS have no number.
pub(super) fn version_of(wrapped: &[u8]) -> Option<u32> {
    codec::version_of(wrapped).or_else(|| KmsWrapped::parse(wrapped)?.version.parse().ok())
}

/// The KMS key that a wrapped key names.
pub(super) fn kms_key_of(wrapped: &[u8]) -> Option<String> {
    KmsWrapped::parse(wrapped).map(|wrapped| wrapped.key)
}

/// Why mounts would not rotate the key of a volume now.
pub(super) fn rotation_blocker(
    level: u32,
    current: Vec<u8>,
    earlier: Vec<EarlierKey>,
    is_only_read: impl FnOnce() -> bool,
) -> Option<Problem> {
    let is_in_kms = KmsWrapped::is_format_of(&current);
    let (code, until) = if current.is_empty() {
        return None;
    } else if !Feature::EarlierKeys.is_in(level) {
        (Code::UpgradeUnfinished, "the feature level is raised")
    } else if !namespace::has_room_for_key(current, earlier) {
        (Code::TooManyKeys, "some earlier keys are deleted with `holdfast key delete`")
    } else if !is_in_kms && is_only_read() {
        (Code::NoGrant, "a pod or gateway that may write uses the volume")
    } else {
        return None;
    };
    Some(Problem::new(code, format!("a rotation of the key waits until {until}; keep the old master key")))
}

impl Admin {
    /// Carries out a request. An error means that it may be repeated.
    pub(super) async fn keys(&self, by: &str, request: KeyRequest) -> anyhow::Result<AdminAnswer> {
        let (service, name) = (self.service().await, &request.volume);
        let volume =
            match volumes::volume_named(service.as_ref(), name).await?.filter(|volume| volume.holds_data()) {
                Some(volume) if volume.options.is_encrypted() => volume.id,
                Some(_) => {
                    return Ok(AdminAnswer::coded(Code::Invalid, format!("volume {name} is not encrypted")));
                }
                None => {
                    let why =
                        format!("volume {name} does not exist; `holdfast volume list` shows the volumes");
                    return Ok(AdminAnswer::coded(Code::NotFound, why));
                }
            };
        let change = match &request.action {
            KeyAction::List => None,
            KeyAction::Restore(number) => Some(KeyChange::Restore(*number)),
            KeyAction::Delete(numbers) => Some(KeyChange::Delete(numbers.clone())),
        };
        if let Some(change) = change {
            let command = Command::Placement(PlacementChange::Keys { volume, change });
            match service.call(Envelope { slot: None, command }).await? {
                Reply::Done => tracing::info!(by, ?request, "changed the keys of a volume"),
                // Below their feature level, there are no earlier keys.
                Reply::Failed(Errno::ENOENT | Errno::EOPNOTSUPP) => {
                    let why = format!("volume {name} has no such key; `holdfast key list` shows its keys");
                    return Ok(AdminAnswer::coded(Code::NotFound, why));
                }
                other => bail!("cannot change the keys of volume {name}: {other:?}"),
            }
        }
        let (query, parse) = namespace::lookup_keys(volume);
        let rows = service.read(query).await?.into_rows()?;
        let (current, earlier) = parse(&rows)?;
        let earlier = earlier.iter().map(|key| self.key_report(key, &current)).collect();
        Ok(AdminAnswer::Keys(KeysReport {
            key_version: version_of(&current),
            wrapped_by: kms_key_of(&current),
            earlier,
        }))
    }

    fn key_report(&self, key: &EarlierKey, current: &[u8]) -> EarlierKeyReport {
        let name_of = |node| match &self.lease_server {
            Some(server) => server.node_name(node),
            None => format!("{node:016x}"),
        };
        EarlierKeyReport {
            number: key.number,
            key_version: version_of(&key.wrapped),
            wrapped_by: kms_key_of(&key.wrapped),
            replaced_at: u64::try_from(key.replaced.0 / 1_000_000_000).unwrap_or(0),
            replaced_by: key.node.map(name_of),
            current: key.wrapped == current,
        }
    }
}

#[cfg(test)]
mod tests {
    use status::node_access::AccessMode;
    use types::{FEATURE_LEVEL, VolumeId};

    use crate::node_access::Table;

    #[test]
    fn a_rotation_waits_while_all_nodes_of_a_volume_may_only_read() {
        let waits = |table: &Table, format: u8| {
            super::rotation_blocker(FEATURE_LEVEL, vec![format], Vec::new(), || {
                table.is_only_read(VolumeId(1))
            })
            .is_some()
        };
        let mut table = Table::default();
        table.mode = Some(AccessMode::Enforce);
        assert!(!waits(&table, 1));
        table.grant(7, 1, false, true);
        assert!(waits(&table, 1));
        assert!(!waits(&table, 2), "the operator rotates a key in the KMS");
        table.grant(8, 1, true, true);
        assert!(!waits(&table, 1));
    }
}
