//! The issuer's replicated records, and the rules by which a token admits a process.

use std::collections::BTreeMap;

use enroll::join::Join;
use identity::Role;
use identity::bundle::sha256;
use serde::{Deserialize, Serialize};
use status::ca::CaState;
use status::token::{Secret, TokenState};

/// The key of the [`CaRecord`].
pub const CA: &str = "ca";
/// The prefix of a [`TokenRecord`]. The ID follows.
pub const TOKEN: &str = "token/";
/// The prefix of a [`MemberRecord`]. `NODE/ROLE` follows.
pub const MEMBER: &str = "enrolled/";

/// The CAs in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaRecord {
    #[serde(flatten)]
    pub state: CaState,
    /// The generation of the rows when it was written. A restore changes the generation.
    pub generation: u32,
}

/// A join token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The hash of its secret.
    pub hash: String,
    pub roles: Vec<String>,
    /// The fingerprints in its text.
    pub authorities: Vec<String>,
    pub expires: u64,
    pub uses: Option<u32>,
    pub used: u32,
    /// A hash of the name and secret of the last process that it admitted.
    pub last: Option<String>,
    /// The IDs of the only volumes that its clients may mount, by their names; empty for all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, u32>,
    pub by: String,
}

/// A process that a rotation waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The role in its certificate; `None` if it uses copied files.
    pub role: Option<String>,
    /// The hash of the secret of the data directory that owns the name, if one does.
    pub owner: Option<String>,
    /// The ID of the token with which it joined.
    pub token: Option<String>,
}

/// The hash that a record contains in place of a secret.
pub fn hash(secret: &Secret) -> String {
    sha256(secret.0.as_bytes())
}

/// The key of a member's record. The roles `client` and `operator` share one, because both mount as the node.
pub fn member_key(node: &str, role: &str) -> String {
    format!("{MEMBER}{node}/{}", if role == Role::Operator.as_str() { Role::Client.as_str() } else { role })
}

/// The refusal of a second process with the same name.
pub fn name_is_taken(node: &str, role: &str) -> String {
    format!(
        "another data directory is the {role} of node {node}; choose another name with --node or, if that \
         directory is gone, run `holdfast cert forget {node}`"
    )
}

impl TokenRecord {
    /// Whether it can be used at the time `now`.
    pub fn state(&self, ca: &CaState, now: u64) -> TokenState {
        if now >= self.expires {
            TokenState::Expired
        } else if !ca.authorities.first().is_some_and(|signer| self.authorities.contains(signer)) {
            TokenState::Superseded
        } else if self.uses.is_some_and(|uses| self.used >= uses) {
            TokenState::UsedUp
        } else {
            TokenState::Valid
        }
    }

    /// Counts a use and returns the role to certify. `member` is the present record of the name, and `generation` that of
    /// the rows.
    pub fn admit(
        &mut self,
        join: &Join,
        member: &MemberRecord,
        ca: &CaState,
        generation: u32,
        now: u64,
    ) -> Result<Role, String> {
        let (id, owner) = (&join.token, Some(hash(&join.secret)));
        let user = Some(sha256(format!("{}/{}/{}", join.node, join.role, join.secret.0).as_bytes()));
        // `last` covers a leader that died between writing the two records.
        let is_repeated = self.last == user || (member.owner == owner && member.token.as_ref() == Some(id));
        let ended = match self.state(ca, now) {
            TokenState::Valid => None,
            TokenState::UsedUp => (!is_repeated).then_some("has no uses left"),
            TokenState::Superseded => Some("predates a rotation of the CA"),
            TokenState::Expired | TokenState::Unknown => Some("has expired"),
        };
        if let Some(why) = ended {
            return Err(format!("token {id} {why}; create another with `holdfast token create`"));
        }
        let allows = |role: Role| self.roles.iter().any(|allowed| allowed == role.as_str());
        let role = match Role::parse(&join.role).map_err(|why| why.to_string())? {
            // A member keeps its role, because a running process cannot change its name.
            Role::Client if allows(Role::Operator) && join.is_member => Role::Client,
            Role::Client if allows(Role::Operator) => Role::Operator,
            role if allows(role) => role,
            role => {
                return Err(format!(
                    "token {id} is not for the role {role}; create one with `holdfast token create --role {role}`"
                ));
            }
        };
        // Such a server is about to stop, and its empty successor needs the name.
        if join.generation.is_some_and(|theirs| theirs < generation) {
            return Err("the data directory has the metadata from before a restore or recovery; start this server with an \
                        empty one"
                .to_owned());
        }
        if member.owner.is_some() && member.owner != owner {
            return Err(name_is_taken(&join.node, &join.role));
        }
        (self.used, self.last) = (self.used.saturating_add(u32::from(!is_repeated)), user);
        Ok(role)
    }
}

#[cfg(test)]
mod tests {
    use enroll::join::Join;
    use identity::Role;
    use status::ca::CaState;
    use status::token::Secret;

    use super::{MemberRecord, TokenRecord, hash};

    fn join(role: &str, node: &str, secret: &str) -> Join {
        let (proof, secret) = (Secret(String::new()), Secret(secret.into()));
        Join {
            token: "t".into(),
            proof,
            role: role.into(),
            node: node.into(),
            cluster: None,
            generation: None,
            is_member: false,
            secret,
            public_key: Vec::new(),
        }
    }

    #[test]
    fn a_token_counts_each_process_once_and_no_refusal() {
        let [ca, rotated] = ["old", "new"].map(|signer| CaState::recovered(vec![signer.into()]));
        let (roles, authorities) = (vec!["agent".into(), "operator".into()], ca.authorities.clone());
        let mut token =
            TokenRecord { roles, authorities, expires: 10, uses: Some(2), ..TokenRecord::default() };
        let (first, free) = (join("agent", "a", "1"), MemberRecord::default());
        let owned = MemberRecord { role: None, owner: Some(hash(&first.secret)), token: Some("t".into()) };
        for (join, member, ca, now, expected, used) in [
            (first.clone(), &free, &ca, 10, Err("has expired"), 0),
            (first.clone(), &free, &rotated, 9, Err("predates a rotation"), 0),
            (join("metadata", "a", "1"), &free, &ca, 9, Err("not for the role metadata"), 0),
            (Join { generation: Some(4), ..first.clone() }, &free, &ca, 9, Err("before a restore"), 0),
            (Join { generation: Some(5), ..first.clone() }, &free, &ca, 9, Ok(Role::Agent), 1),
            (first.clone(), &free, &ca, 9, Ok(Role::Agent), 1),
            (join("agent", "a", "2"), &owned, &ca, 9, Err("cert forget a"), 1),
            (join("client", "b", "2"), &free, &ca, 9, Ok(Role::Operator), 2),
            (join("client", "c", "2"), &free, &ca, 9, Err("no uses left"), 2),
            (first.clone(), &owned, &ca, 9, Ok(Role::Agent), 2),
        ] {
            match (token.admit(&join, member, ca, 5, now), expected) {
                (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
                (got, expected) => assert_eq!(got, expected.map_err(str::to_owned)),
            }
            assert_eq!(token.used, used, "{join:?}");
        }
    }
}
