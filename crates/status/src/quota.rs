//! The request and the response of the quota route on the admin socket.

use serde::{Deserialize, Serialize};

use crate::report::QuotaReport;

/// What is asked of the running `up`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct QuotaRequest {
    /// Of which mounted volume.
    pub volume: String,
    /// What to do.
    #[serde(flatten)]
    pub what: What,
}

/// What can be asked.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase")]
pub enum What {
    /// Sets limits of a directory by its inode number; of 1: the volume's. `None` leaves one, `u64::MAX` is none.
    Set {
        /// Which directory.
        dir: u64,
        /// Most bytes.
        bytes: Option<u64>,
        /// Most inodes.
        inodes: Option<u64>,
    },
    /// Takes the limits away.
    Remove {
        /// Which directory.
        dir: u64,
    },
    /// Only asks for what there is.
    List,
}

/// What the running `up` answers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// Why the request was refused: the name of an errno.
    pub refused: Option<String>,
    /// A quota is being counted.
    pub counting: bool,
    /// Inodes of the volume: no quota has more to count.
    pub inodes: u64,
    /// All quotas, the volume's first.
    pub quotas: Vec<QuotaReport>,
}

#[cfg(test)]
mod tests {
    use super::{QuotaRequest, What};

    #[test]
    fn a_request_keeps_its_released_form() {
        let what = What::Set { dir: 7, bytes: Some(u64::MAX), inodes: None };
        let request = QuotaRequest { volume: "v".into(), what };
        let text = serde_json::to_string(&request).expect("text");
        assert_eq!(
            text,
            r#"{"volume":"v","order":"set","dir":7,"bytes":18446744073709551615,"inodes":null}"#
        );
        assert_eq!(serde_json::from_str::<QuotaRequest>(&text).expect("a request"), request);
    }
}
