//! Requests about the tokens with which processes join a cluster outside Kubernetes.

use serde::{Deserialize, Serialize};

/// A request about join tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum TokenRequest {
    /// Creates a token.
    Create {
        /// The roles in which processes may join.
        roles: Vec<String>,
        /// How long it is valid.
        seconds: u64,
        /// How many processes may join; `None` for any number.
        uses: Option<u32>,
        /// The names of the only volumes that its clients may mount; empty for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        volumes: Vec<String>,
    },
    /// Lists the tokens, without their secrets.
    List,
    /// Deletes a token. Processes that have joined stay members.
    Revoke {
        /// Its ID.
        id: String,
    },
}

states! {
    /// Whether a token can be used.
    TokenState {
        /// It can.
        Valid = "valid",
        /// Its time has passed.
        Expired = "expired",
        /// It has no uses left.
        UsedUp = "used-up",
        /// The CA has been rotated since it was created.
        Superseded = "superseded",
    }
}

/// A join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenReport {
    /// Its public part.
    pub id: String,
    /// The roles in which processes may join.
    pub roles: Vec<String>,
    /// Whether it can be used.
    pub state: TokenState,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
    /// How many processes have joined.
    pub used: u32,
    /// How many may join; `None` for any number.
    pub uses: Option<u32>,
    /// The only volumes that its clients may mount; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Who created it.
    pub by: String,
    /// The token itself. Only the answer to its creation contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// Text that must stay out of logs. Its `Debug` output hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<secret>")
    }
}
