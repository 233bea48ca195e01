//! `holdfast lock`: lists the file locks of shared volumes. The kernel manages the locks of exclusive volumes: see
//! `/proc/locks`.

use std::process::ExitCode;

use admin_api::routes;
use anyhow::Context;
use local_server::runtime::on_this_thread;
use status::LockReport;
use status::volume::AVAILABLE;

use crate::args::{LockArgs, LockWhat};
use crate::output::{print, print_line};
use crate::server::Server;
use crate::table::Table;
use crate::volume::{limit, limited, or_available};

/// Shows locks.
pub fn run(args: &LockArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let LockWhat::List { volume, json } = &args.what;
    let volume = runtime.block_on(limit(&server, volume.as_deref()))?;
    let full = runtime.block_on(server.fetch::<Vec<LockReport>>(&limited(routes::LOCKS, volume.as_deref())));
    let (route, may_lack) = (limited(routes::LOCKS, Some(AVAILABLE)), volume.is_none() && !json);
    let (mut locks, outcome) = runtime.block_on(or_available(full, may_lack, server.fetch(&route)))?;
    locks.retain(|lock| volume.as_ref().is_none_or(|volume| *volume == lock.volume));
    match args.what {
        LockWhat::List { json: true, .. } => {
            print_line(admin_api::exact::to_string(&locks).context("cannot encode the lock list")?)?;
        }
        LockWhat::List { json: false, .. } => print(
            runtime.block_on(server.with_claims(for_people(&locks), locks.iter().map(|one| &one.volume)))?,
        )?,
    }
    outcome.map(|()| ExitCode::SUCCESS)
}

fn for_people(locks: &[LockReport]) -> Table {
    let mut table =
        Table::new(&["VOLUME", "FILE", "KIND", "MODE", "STATE", "BYTES", "NODE", "PID", "SESSION"]);
    for lock in locks {
        table.row([
            lock.volume.clone(),
            lock.file.clone().unwrap_or_else(|| format!("(deleted, inode {})", lock.ino)),
            lock.kind.clone(),
            if lock.exclusive { "exclusive" } else { "shared" }.to_string(),
            if lock.waits { "waits" } else { "held" }.to_string(),
            lock.last.map_or_else(|| format!("{}-", lock.start), |last| format!("{}-{last}", lock.start)),
            lock.node_name.as_ref().unwrap_or(&lock.node).clone(),
            lock.pid.to_string(),
            lock.session.clone().unwrap_or_else(|| "-".to_string()),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::for_people;
    use meta_client::MetaService;
    use meta_client::memory::MemoryService;
    use namespace::{Command, Cred, Lock, LockKind, LockOwner, LockRange, NewKind, Reply};
    use std::sync::Arc;
    use types::Ino;
    use volumes::locks::of_volumes;

    #[tokio::test]
    async fn locks_are_a_table_for_people() {
        let service = Arc::new(MemoryService::new());
        let volume = service.create_volume("v", 1 << 30);
        assert_eq!(service.run(Command::RegisterNode { node: 7, incarnation: 1 }), Reply::Done);
        let shared = Arc::clone(&service) as Arc<dyn MetaService>;
        let mount = meta_client::SharedSession::open(shared, volume, 7, 1).await.expect("a session");
        let (name, kind) = (b"f".to_vec(), NewKind::File);
        let cred = Cred { uid: 0, gid: 0 };
        let make = Command::Create { parent: Ino::ROOT, name, kind, mode: 0o644, umask: 0, cred };
        let Ok(Reply::Attr(attr)) = mount.session().call(make).await else { panic!("no file") };
        let part = LockRange { start: 5, last: 9, exclusive: false };
        for (kind, id, range, reply) in [
            (LockKind::Record, 1, part, Reply::Done),
            (LockKind::Record, 2, LockRange::whole(true), Reply::Blocked),
            (LockKind::Flock, 3, LockRange::whole(true), Reply::Done),
        ] {
            let lock = Lock { owner: LockOwner { kind, id }, handle: 1, pid: 100 + id as u32, range };
            let command = Command::Lock { ino: attr.ino, lock, request: id, waits: true };
            assert_eq!(mount.session().call(command).await, Ok(reply));
        }
        let name_of = |node| Some(format!("node-{node}"));
        let locks = of_volumes(service.as_ref(), [("v".to_string(), volume)], name_of).await.expect("a list");
        let text = for_people(&locks).to_string();
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(locks[0].node, "0000000000000007");
        let unknown = |_: u64| volumes::sessions::NodeState { name: None, silent: None };
        let sessions = volumes::sessions::list(service.as_ref(), Some("v"), &unknown).await.expect("a list");
        let (node, session) = ("node-7", sessions[0].id.as_str());
        assert_eq!(
            lines[1..],
            [
                ["v", "/f", "fcntl", "shared", "held", "5-9", node, "101", session],
                ["v", "/f", "fcntl", "exclusive", "waits", "0-", node, "102", session],
                ["v", "/f", "flock", "exclusive", "held", "0-", node, "103", session],
            ]
        );
    }
}
