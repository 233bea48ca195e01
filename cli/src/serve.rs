//! `holdfast metadata serve`, `agent` and `replicator`: turns their arguments into the options of the servers.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use daemon::member::{ClusterOptions, EnrollOptions};
use identity::Role;
use status::replication::REPLICATOR_PORT;
use status::variables::{KEEP_FREE, NO_DISK_COPIES, ROLLBACK_WINDOW};

use crate::args::platform::{self, allows_volatile, or_variable};
use crate::args::{AgentArgs, ClusterArgs, EnrollArgs, ReplicatorArgs, ServeMetadataArgs};
use crate::join;

/// The default ports of processes that join by token.
const METADATA_PORT: u16 = 7400;
const AGENT_PORT: u16 = 7401;

/// The default of `--rollback-window`. Helm and Flux give up after five minutes by default.
const DEFAULT_ROLLBACK_WINDOW: Duration = Duration::from_secs(3600);

/// Runs a metadata replica until SIGINT or SIGTERM.
pub fn metadata(args: ServeMetadataArgs) -> anyhow::Result<ExitCode> {
    metadata::server::run(&metadata_options(args)?).map(|()| ExitCode::SUCCESS)
}

/// Runs a node agent until SIGINT or SIGTERM.
pub fn agent(args: AgentArgs) -> anyhow::Result<ExitCode> {
    let AgentArgs {
        data,
        disks,
        devices,
        capacity,
        keep_free,
        allow_volatile,
        cluster,
        joining,
        listen,
        advertise,
        storage_network,
        metrics,
        store,
        cache,
        sizing: _,
    } = args;
    let (is_dry_run, json) = (devices.list_devices, devices.json);
    let devices = devices.options()?;
    if is_dry_run {
        return crate::devices::list(&devices, &disks, data.as_deref(), json).map(|()| ExitCode::SUCCESS);
    }
    let data = data.context("--data is required")?;
    must_have_no_metadata(&data)?;
    let joined = || join::prepare(&data, &joining, Role::Agent).map(ClusterOptions::Joined);
    let to_bind = |at| cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at));
    let cluster = cluster.as_ref().map_or_else(joined, |cluster| Ok(cluster_options(cluster)))?;
    let listen = listen.map_or_else(|| join::default_address(&data, AGENT_PORT), Ok)?;
    let advertise = advertise.map(|advertised| advertised.address(listen)).transpose()?;
    let (listen, metrics) = (to_bind(listen), metrics.map(to_bind));
    let options = node_agent::server::ServerOptions {
        data,
        disks,
        devices,
        capacity,
        keep_free_percent: or_variable(keep_free, KEEP_FREE, platform::percent)?,
        allow_volatile: allows_volatile(allow_volatile)?,
        cluster,
        listen,
        advertise,
        storage_network,
        metrics,
        bucket: crate::bucket_access::options(&store, None, Some(&cache))?,
    };
    node_agent::server::run(&options).map(|()| ExitCode::SUCCESS)
}

/// Runs a replicator until SIGINT or SIGTERM.
pub fn replicator(args: ReplicatorArgs) -> anyhow::Result<ExitCode> {
    let ReplicatorArgs { data, cluster, joining, listen, key_file, metrics, sizing: _ } = args;
    let joined = || join::prepare(&data, &joining, Role::Replicator).map(ClusterOptions::Joined);
    let to_bind = |at| cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at));
    let cluster = cluster.as_ref().map_or_else(joined, |cluster| Ok(cluster_options(cluster)))?;
    let listen = to_bind(listen.map_or_else(|| join::default_address(&data, REPLICATOR_PORT), Ok)?);
    let keys = key_file.map(|path| Arc::new(move || client::read_key_file(&path)) as replicator::KeySource);
    let options = replicator::Options { data, cluster, listen, keys, metrics: metrics.map(to_bind) };
    replicator::run(&options).map(|()| ExitCode::SUCCESS)
}

/// The options with which a process joins a cluster.
pub fn cluster_options(args: &ClusterArgs) -> ClusterOptions {
    ClusterOptions::Given {
        metadata: args.metadata.split(',').map(str::to_string).collect(),
        certs: args.certs.clone(),
        enroll: enroll_options(args.enroll.clone()),
    }
}

/// Also creates or joins the cluster, if the flags ask for that.
fn metadata_options(args: ServeMetadataArgs) -> anyhow::Result<metadata::server::ServerOptions> {
    let ServeMetadataArgs {
        data,
        listen,
        replicas,
        advertise,
        replica,
        certs,
        init,
        ca,
        joining,
        enroll,
        run,
        scrub_days,
        no_disk_copies,
        rollback_window,
        allow_volatile,
        metrics,
        backup_dir,
        backup_minutes,
        backup_keep,
        store,
        recovery,
        sizing: _,
    } = args;
    let allow_volatile = allows_volatile(allow_volatile)?;
    let disk_copies = !platform::is_set(no_disk_copies, NO_DISK_COPIES)?;
    let rollback_window =
        or_variable(rollback_window, ROLLBACK_WINDOW, platform::window)?.unwrap_or(DEFAULT_ROLLBACK_WINDOW);
    if init {
        join::init(&data, &joining, ca.as_deref())?;
    }
    let (certs, membership) = match certs {
        Some(certs) => (certs, None),
        None => {
            let membership = join::prepare(&data, &joining, Role::Metadata)?;
            (membership.certs().to_owned(), Some(membership))
        }
    };
    let listen = listen.map_or_else(|| join::default_address(&data, METADATA_PORT), Ok)?;
    let listen = enroll.listening_address(listen);
    let metrics = metrics.map(|at| enroll.listening_address(at));
    let enroll = enroll_options(enroll);
    let backups = backup_dir.map(|dir| metadata::BackupSchedule {
        dir,
        interval: Duration::from_secs(u64::from(backup_minutes) * 60),
        keep: backup_keep.into(),
    });
    let mut sets = plugin::args::sets_of(&replicas).into_iter();
    Ok(metadata::server::ServerOptions {
        data,
        listen,
        replicas: sets.next().unwrap_or_default(),
        further: sets.flatten().collect(),
        advertise,
        replica,
        certs,
        membership,
        enroll,
        run,
        scrub_days,
        disk_copies,
        rollback_window,
        allow_volatile,
        metrics,
        backups,
        bucket: crate::bucket_access::options(&store, Some(&recovery), None)?,
    })
}

/// The parser accepts `--enroll` and `--proof` only together.
fn enroll_options(args: EnrollArgs) -> Option<EnrollOptions> {
    Some(EnrollOptions { operator: args.enroll?, proof: args.proof? })
}

/// Rejects the data directory of `up` or `metadata serve`. An agent can serve its disks, but needs its own directory.
fn must_have_no_metadata(data: &Path) -> anyhow::Result<()> {
    ensure!(
        !metadata::Service::exists(data),
        "{} contains metadata, so it is for `holdfast metadata serve`; give the agent another --data \
         directory and pass each disk with --disk (the default disk of `up` is {})",
        data.display(),
        data.join("disks/disk-0").display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::metadata_options;
    use crate::args::ServeMetadataArgs;

    #[test]
    fn replica_flags_reach_the_server_options() {
        let options = |more: [&str; 2]| {
            let words = ["serve", "--data=/d", "--listen=0.0.0.0:1", "--certs=/c"];
            metadata_options(ServeMetadataArgs::try_parse_from(words.iter().chain(&more)).expect("arguments"))
                .expect("options")
        };
        let by_index = options(["--replicas=a:7,b:7,c:7", "--replica=1"]);
        assert_eq!(by_index.replicas, ["a:7", "b:7", "c:7"]);
        assert_eq!((by_index.replica, by_index.advertise), (Some(1), None));
        let in_sets = options(["--replicas=a:7,b:7,c:7/d:7,e:7,f:7", "--replica=4"]);
        assert_eq!(in_sets.replicas, by_index.replicas);
        assert_eq!(in_sets.further, ["d:7", "e:7", "f:7"]);
        let by_address = options(["--replicas=a:7,b:7,c:7", "--advertise=c:7"]);
        assert_eq!((by_address.replica, by_address.advertise.as_deref()), (None, Some("c:7")));
    }

    #[test]
    fn a_server_has_a_rollback_window_by_default() {
        let window = |flags: &str| {
            let words = format!("serve --data=/d --certs=/c --listen=0.0.0.0:1 {flags}");
            let args = ServeMetadataArgs::try_parse_from(words.split_whitespace()).ok()?;
            Some(metadata_options(args).expect("options").rollback_window.as_secs())
        };
        assert_eq!(["", "--enroll=a:1 --proof=/p"].map(window), [Some(3600); 2]);
        assert_eq!(window("--enroll=a:1 --proof=/p --rollback-window=0s"), Some(0));
        assert_eq!(["--rollback-window=2h", "--rollback-window=2"].map(window), [Some(7200), None]);
    }

    #[test]
    fn the_ipv4_wildcard_includes_ipv6_only_in_a_pod() {
        let bound = |flags: &str| {
            let words = format!("serve --data=/d --certs=/c --metrics=0.0.0.0:2 {flags}");
            let options =
                metadata_options(ServeMetadataArgs::try_parse_from(words.split(' ')).expect("arguments"))
                    .expect("options");
            format!("{} {}", options.listen, options.metrics.expect("an address"))
        };
        assert_eq!(bound("--listen=0.0.0.0:1"), "0.0.0.0:1 0.0.0.0:2");
        assert_eq!(bound("--listen=0.0.0.0:1 --enroll=a:1 --proof=/p"), "[::]:1 [::]:2");
        assert_eq!(bound("--listen=10.0.0.1:1 --enroll=a:1 --proof=/p"), "10.0.0.1:1 [::]:2");
    }
}
