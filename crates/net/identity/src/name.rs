//! The name of a process, as its certificate has it: `holdfast://CLUSTER/ROLE/NODE`.

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

/// How the URI of every name begins.
const SCHEME: &str = "holdfast://";

/// The end of a gateway's node name. A gateway is a client with a name of its own, which it keeps on any machine.
pub const GATEWAY_SUFFIX: &str = ".gateway";

/// The longest name of a node, in bytes (Kubernetes: a DNS subdomain).
const NODE_BYTES_MAX: usize = 253;

/// The role of a process in its cluster. The process that gets a request checks what the role may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// The metadata service.
    Metadata,
    /// A node's disks.
    Agent,
    /// A node's mounts.
    Client,
    /// What sets the cluster up.
    Operator,
    /// Replicates volumes to and from other sites.
    Replicator,
}

impl Role {
    const ALL: [Role; 5] = [Role::Metadata, Role::Agent, Role::Client, Role::Operator, Role::Replicator];

    /// The role with this word.
    pub fn parse(word: &str) -> Result<Role, NameError> {
        Role::ALL
            .into_iter()
            .find(|known| known.as_str() == word)
            .ok_or_else(|| NameError::Role(word.to_owned()))
    }

    /// The role's word in a name.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Metadata => "metadata",
            Role::Agent => "agent",
            Role::Client => "client",
            Role::Operator => "operator",
            Role::Replicator => "replicator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Which process of which cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Name {
    /// The cluster's id.
    pub cluster: Uuid,
    /// What the process does.
    pub role: Role,
    /// The node it runs on, as Kubernetes names it: a lower-case DNS subdomain of at most 253 bytes.
    pub node: String,
}

/// Why a text is no name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NameError {
    /// It is not of the form `holdfast://CLUSTER/ROLE/NODE`.
    #[error("invalid identity {0:?}: expected holdfast://CLUSTER/ROLE/NODE")]
    Form(String),
    /// The cluster is no UUID in its usual form.
    #[error("invalid cluster ID {0:?}: expected a lowercase UUID with hyphens")]
    Cluster(String),
    /// There is no such role.
    #[error("invalid role {0:?}: expected metadata, agent, client, operator or replicator")]
    Role(String),
    /// No node can be called that.
    #[error(
        "invalid node name {0:?}: expected a DNS name of at most 253 characters from a-z, 0-9, '-' and '.'"
    )]
    Node(String),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.role, self.node)
    }
}

impl FromStr for Name {
    type Err = NameError;

    /// Reads a name in the one form that [`Name`] is written in.
    fn from_str(text: &str) -> Result<Name, NameError> {
        let form = || NameError::Form(text.to_owned());
        let (cluster, rest) = text.strip_prefix(SCHEME).ok_or_else(form)?.split_once('/').ok_or_else(form)?;
        let (role, node) = rest.split_once('/').ok_or_else(form)?;
        let cluster = read_cluster(cluster)?;
        let role = Role::parse(role)?;
        check_node(node)?;
        Ok(Name { cluster, role, node: node.to_owned() })
    }
}

/// The URI in the certificate of a cluster's authority.
pub(crate) fn authority_uri(cluster: Uuid) -> String {
    format!("{SCHEME}{cluster}")
}

/// The cluster of an authority whose certificate has this URI.
pub(crate) fn authority_of(uri: &str) -> Result<Uuid, NameError> {
    read_cluster(uri.strip_prefix(SCHEME).ok_or_else(|| NameError::Form(uri.to_owned()))?)
}

fn read_cluster(text: &str) -> Result<Uuid, NameError> {
    // The parser takes other forms too, and then two texts would be one name.
    Uuid::parse_str(text)
        .ok()
        .filter(|id| id.to_string() == text)
        .ok_or_else(|| NameError::Cluster(text.to_owned()))
}

/// Checks that a certificate can name this node.
pub fn check_node(node: &str) -> Result<(), NameError> {
    if is_node(node) { Ok(()) } else { Err(NameError::Node(node.to_owned())) }
}

fn is_node(node: &str) -> bool {
    let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    node.len() <= NODE_BYTES_MAX
        && node.split('.').all(|label| {
            !label.is_empty() && !label.starts_with('-') && !label.ends_with('-') && label.bytes().all(inner)
        })
}

#[cfg(test)]
mod tests {
    use super::{Name, NameError, Role};
    use proptest::prelude::*;
    use uuid::Uuid;

    const CLUSTER: &str = "6f1c2f0e-8d3b-4c7a-9a51-0c4d5e6f7a8b";

    #[test]
    fn a_name_is_read_as_it_is_written() {
        for (role, word) in [
            (Role::Metadata, "metadata"),
            (Role::Agent, "agent"),
            (Role::Client, "client"),
            (Role::Operator, "operator"),
        ] {
            let name = Name { cluster: Uuid::parse_str(CLUSTER).unwrap(), role, node: "node-1.rack2".into() };
            let text = format!("holdfast://{CLUSTER}/{word}/node-1.rack2");
            assert_eq!(name.to_string(), text);
            assert_eq!(text.parse(), Ok(name));
        }
    }

    #[test]
    fn nothing_else_is_a_name() {
        let read = |text: String| text.parse::<Name>();
        let longest = "a".repeat(253);
        assert!(read(format!("holdfast://{CLUSTER}/agent/{longest}")).is_ok());
        for node in [
            "",
            "Node",
            "a_b",
            "-a",
            "a-",
            "a..b",
            ".a",
            "a.",
            "a/b",
            "a b",
            "ä",
            "a%20b",
            "a?b",
            "a#b",
            &format!("{longest}a"),
        ] {
            let got = read(format!("holdfast://{CLUSTER}/agent/{node}"));
            assert_eq!(got, Err(NameError::Node(node.into())));
        }
        for cluster in [CLUSTER.to_uppercase(), CLUSTER.replace('-', ""), format!("{{{CLUSTER}}}"), "".into()]
        {
            let got = read(format!("holdfast://{cluster}/agent/a"));
            assert_eq!(got, Err(NameError::Cluster(cluster)));
        }
        assert_eq!(read(format!("holdfast://{CLUSTER}/Agent/a")), Err(NameError::Role("Agent".into())));
        for text in [
            format!("https://{CLUSTER}/agent/a"),
            format!("HOLDFAST://{CLUSTER}/agent/a"),
            format!("holdfast://{CLUSTER}/agent"),
            format!("holdfast://{CLUSTER}"),
            String::new(),
        ] {
            assert_eq!(read(text.clone()), Err(NameError::Form(text)));
        }
    }

    proptest! {
        #[test]
        fn noise_is_refused_or_read_in_its_one_form(text in "(holdfast://)?[a-f0-9-]{0,36}/?(agent|client|x)?/?.{0,20}") {
            if let Ok(name) = text.parse::<Name>() {
                prop_assert_eq!(name.to_string(), text);
            }
        }
    }
}
