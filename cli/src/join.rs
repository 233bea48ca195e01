//! `--init` and `--join`: makes a data directory a member of a cluster before its server starts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use daemon::data_dir::{Found, Identity, SetupState, inspect};
use daemon::runtime::on_this_thread;
use enroll::join::{JoinError, Membership, Token};
use identity::{Authority, Name, Role};
use remote::node_number;
use status::token::Secret;
use uuid::Uuid;

use crate::args::JoinArgs;

/// How long a join waits for a leader.
const PATIENCE: Duration = Duration::from_secs(30);

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Reads a token from an argument, or from the file that it names.
pub fn read_token(argument: &Secret) -> anyhow::Result<Token> {
    if argument.0.trim_start().starts_with(Token::PREFIX) {
        return Ok(Token::parse(&argument.0)?);
    }
    // The argument is not quoted, because it may be most of a token.
    let text = user_file::read(Path::new(&argument.0)).with_context(|| {
        format!("the value is neither a token, which begins with `{}`, nor a readable file", Token::PREFIX)
    })?;
    Ok(Token::parse(&text)?)
}

/// Whether the data directory has joined a cluster as a client.
pub fn is_client(data: &Path) -> bool {
    matches!(Membership::of(data).name(), Ok(Some(name)) if process_role(&name) == Role::Client)
}

/// Gives a metadata replica a new CA, or the one in `ca`. Does nothing if the directory is a member already.
pub fn init(data: &Path, args: &JoinArgs, ca: Option<&Path>) -> anyhow::Result<()> {
    let (existing, membership) = (existing(data)?, Membership::of(data));
    if membership.name()?.is_some() {
        let (given, stored) =
            (ca.and_then(|ca| Authority::load(ca).ok()), Authority::load(membership.certs()).ok());
        if given.zip(stored).is_some_and(|(given, stored)| !given.overlaps(&stored)) {
            tracing::warn!(
                "ignoring --ca, because this replica has another CA; that is normal after a rotation, but if the \
                 flag was missing at the first start, delete {} and start again",
                membership.certs().display()
            );
        }
        return Ok(());
    }
    let cluster = existing.map(|identity| identity.cluster);
    if cluster.is_some() && ca.is_none() {
        tracing::warn!(
            "creating a new CA for existing metadata; every other process has to join with a token"
        );
    }
    let authority = match ca {
        None => Authority::new(cluster.unwrap_or_else(Uuid::new_v4)).context("cannot create the CA")?,
        Some(ca) => {
            let loaded =
                Authority::load(ca).with_context(|| format!("cannot load the CA from {}", ca.display()))?;
            // Empty metadata under the CA of an existing cluster would make its agents discard their data.
            ensure!(
                cluster == Some(loaded.cluster()),
                "{} contains no metadata of cluster {}, to which the CA belongs; restore a backup there first, \
                 or add the replica with --join",
                data.display(),
                loaded.cluster()
            );
            loaded
        }
    };
    let name = Name { cluster: authority.cluster(), role: Role::Metadata, node: node_name(args)? };
    Ok(membership.found(&authority, &name)?)
}

/// Joins if that is needed, and returns once the directory has a valid certificate for `role`.
pub fn prepare(data: &Path, args: &JoinArgs, role: Role) -> anyhow::Result<Membership> {
    let (existing, membership) = (existing(data)?, Membership::of(data));
    match (membership.name()?, &args.join) {
        (None, None) => {
            let others = match role {
                Role::Metadata => "--init to create a cluster, or --certs",
                _ => "or --metadata and --certs",
            };
            bail!("{} has not joined a cluster; add --join with a token, {others}", data.display())
        }
        (None, Some(token)) => {
            let (token, node) = (read_token(token).context("cannot use --join")?, node_name(args)?);
            if let Some(identity) = existing.as_ref().filter(|_| role != Role::Metadata) {
                ensure!(
                    identity.node
                        == node_number(&Name { cluster: identity.cluster, role, node: node.clone() }),
                    "{} was not created by node {node}; set --node to the name in its previous certificate",
                    data.display()
                );
            }
            join(data, &token, role, &node, existing.map(|identity| identity.cluster), PATIENCE)?;
        }
        (Some(name), token) => {
            ensure!(
                process_role(&name) == role && args.node.as_ref().is_none_or(|node| *node == name.node),
                "{} has joined as the {} of node {}; give each process its own --data directory",
                data.display(),
                name.role,
                name.node
            );
            // A service keeps its flags. It must start although its token has expired, or the file is gone.
            if let Some(token) = token
                && let Err(error) = join_if_new(data, token, &name)
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "ignoring --join, because this process has joined before"
                );
            }
        }
    }
    let name = membership.name()?.context("the membership was deleted meanwhile")?;
    on_this_thread()?.block_on(membership.ready(&name)).context("cannot renew the certificate")?;
    Ok(membership)
}

/// Replaces the certificate and the addresses of a member, which may be running.
pub fn rejoin(data: &Path, token: &Secret) -> anyhow::Result<Name> {
    let membership = Membership::of(data);
    let name = membership.name()?;
    let name = name.with_context(|| {
        format!("{} has not joined a cluster; start its process with --join", data.display())
    })?;
    join(data, &read_token(token)?, name.role, &name.node, Some(name.cluster), PATIENCE)?;
    Ok(name)
}

/// The default of `--listen`: `port` on the address from which this machine reaches the metadata replicas.
pub fn default_address(data: &Path, port: u16) -> anyhow::Result<SocketAddr> {
    let source = |to: SocketAddr| {
        let any =
            if to.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        // Connecting a UDP socket only looks up the route.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).and_then(|()| socket.local_addr()).ok()
    };
    let addresses = Membership::of(data).addresses()?;
    let sources = addresses.iter().filter_map(|at| at.to_socket_addrs().ok()).flatten().filter_map(source);
    // A machine's own host name often resolves to a loopback address.
    let found = sources.min_by_key(|at| at.ip().is_loopback());
    Ok((found.context("cannot determine this machine's address; set --listen")?.ip(), port).into())
}

fn join_if_new(data: &Path, token: &Secret, name: &Name) -> anyhow::Result<()> {
    let token = read_token(token)?;
    if Membership::of(data).has_used(&token.id)? {
        return Ok(());
    }
    join(data, &token, name.role, &name.node, Some(name.cluster), Duration::ZERO)
}

fn join(
    data: &Path,
    token: &Token,
    role: Role,
    node: &str,
    cluster: Option<Uuid>,
    patience: Duration,
) -> anyhow::Result<()> {
    let (membership, generation) = (Membership::of(data), metadata::server::further_generation(data));
    let (runtime, began, mut is_logged) = (on_this_thread()?, Instant::now(), false);
    loop {
        match runtime.block_on(membership.join(token, role, node, cluster, generation)) {
            Err(error @ JoinError::Unreachable(_)) if began.elapsed() < patience => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(%error, "cannot join yet; retrying for {} s", patience.as_secs());
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            done => return done.context("cannot join the cluster"),
        }
    }
}

/// The identity of a data directory that contains data.
fn existing(data: &Path) -> anyhow::Result<Option<Identity>> {
    Ok(match inspect(data)? {
        Found::Ours(identity) if identity.state == SetupState::Ready => Some(identity),
        _ => None,
    })
}

/// `holdfast up` asks for the role `client`, and gets `operator` if its token allows that.
fn process_role(name: &Name) -> Role {
    if name.role == Role::Operator { Role::Client } else { name.role }
}

fn node_name(args: &JoinArgs) -> anyhow::Result<String> {
    if let Some(node) = &args.node {
        return Ok(node.clone());
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .context("cannot read the host name; set --node")?;
    let node = host.trim().to_lowercase();
    identity::check_node(&node).map_err(|why| anyhow!("cannot use the host name: {why}; set --node"))?;
    Ok(node)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_token_may_be_saved_in_any_way() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let token =
            super::Token::new(vec!["ab".into()], vec!["127.0.0.1:7400".into()]).expect("a token").text().0;
        for (way, bytes) in test_support::saved::ways(&format!("{token}\n")) {
            std::fs::write(&file, bytes).expect("write");
            let read = super::read_token(&super::Secret(file.path().display().to_string()));
            assert_eq!(read.expect(way).text().0, token, "{way}");
        }
    }
}
