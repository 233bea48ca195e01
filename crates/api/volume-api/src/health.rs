//! The health of a volume's data, as its claim is told.

use serde::{Deserialize, Serialize};

/// The health of a volume's data, ordered by severity. The numbers are sent in the RPC `VOLUME_HEALTH`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeHealth {
    /// All data has all its copies.
    Healthy = 1,
    /// All files can be read, but some data lacks a copy.
    Degraded = 2,
    /// Some data is only on disks that are away.
    Unavailable = 3,
    /// Some data is gone for good.
    Lost = 4,
    /// The leader has not checked it yet, does not answer, or runs an older release.
    #[default]
    #[serde(other)]
    Unknown = 0,
}

impl VolumeHealth {
    const KNOWN: [VolumeHealth; 4] = [Self::Healthy, Self::Degraded, Self::Unavailable, Self::Lost];

    /// The state with this number.
    pub fn numbered(number: u8) -> VolumeHealth {
        Self::KNOWN.into_iter().find(|health| *health as u8 == number).unwrap_or_default()
    }

    /// The state with this [`name`](Self::name).
    pub fn named(name: &str) -> VolumeHealth {
        Self::KNOWN.into_iter().find(|health| health.name() == name).unwrap_or_default()
    }

    /// Its name in Kubernetes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "Healthy",
            Self::Degraded => "Degraded",
            Self::Unavailable => "Unavailable",
            Self::Lost => "Lost",
            Self::Unknown => "Unknown",
        }
    }

    /// Whether it is [`Self::Unknown`].
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }

    /// Whether something is known to be wrong.
    pub fn is_abnormal(self) -> bool {
        self > Self::Healthy
    }

    /// What it means. `node` is that of a volume with strict locality.
    pub fn describe(self, node: Option<&str>) -> String {
        let text = match self {
            Self::Healthy => "the volume's data has all its copies",
            Self::Degraded => "the volume works, but some of its data lacks a copy",
            Self::Unavailable => "some of the volume's data is only on disks that do not answer",
            Self::Lost => "some of the volume's data is lost",
            Self::Unknown => "the health of the volume's data is not known yet",
        };
        match node.filter(|_| self.is_abnormal()) {
            Some(node) => format!("{text} (its only copy is on node {node})"),
            None => text.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::VolumeHealth;

    #[test]
    fn a_state_of_a_later_release_is_unknown() {
        for health in VolumeHealth::KNOWN {
            assert_eq!(
                (VolumeHealth::numbered(health as u8), VolumeHealth::named(health.name())),
                (health, health)
            );
        }
        let parsed: VolumeHealth = serde_json::from_str("\"slow\"").expect("a state");
        assert!(parsed.is_unknown() && VolumeHealth::numbered(9).is_unknown() && !parsed.is_abnormal());
    }
}
