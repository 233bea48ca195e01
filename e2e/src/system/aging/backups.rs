//! The volume backups of a world's first volume.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;
use tooling::shell;

use super::world::World;
use crate::harness::s3::S3;

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

const KEPT: usize = 2;

pub struct VolumeBackups {
    s3: S3,
    /// Oldest first.
    ids: VecDeque<String>,
    /// The most objects that the bucket has had. Their number falls with each full backup.
    pub most_objects: u64,
}

impl VolumeBackups {
    /// Starts a bucket, and a replicator as client 9.
    pub fn plan(world: &mut World) -> anyhow::Result<VolumeBackups> {
        let network = world.cluster.lab.add_outsider(SERVER)?;
        let s3 = S3::start_in(&world.dir.join("s3"), &network, SocketAddr::from((SERVER, 9_000)), false)?;
        world.cluster.lab.add_replicator(9, std::slice::from_ref(&world.key))?;
        let (flags, key) = s3.flags()?;
        let add = format!(
            "backup target add main {} {}",
            flags.join(" "),
            key.replace("--recovery-key", "--backup-key")
        );
        world.cluster.eventually(|| world.cluster.ask(&add))?;
        let volume = &world.volumes[0].case.name;
        world
            .cluster
            .ask(&format!("backup plan create main --target main --volume {volume} --schedule none"))?;
        Ok(VolumeBackups { s3, ids: VecDeque::new(), most_objects: 0 })
    }

    /// Takes one, and deletes the oldest.
    pub fn take(&mut self, world: &World) -> anyhow::Result<()> {
        let taken: Value = world.cluster.json("backup now main")?;
        self.ids.push_back(taken["id"].as_str().context("the backup has no ID")?.to_owned());
        self.most_objects = self.most_objects.max(self.objects()?);
        let mut old = self.ids.drain(..self.ids.len().saturating_sub(KEPT));
        old.try_for_each(|id| world.cluster.ask(&format!("backup delete {id} --yes")).map(drop))
    }

    /// Restores the last one as a new volume. The first volume must not have changed since.
    pub fn restore_last(&self, world: &mut World, name: &str) -> anyhow::Result<()> {
        let id = self.ids.back().context("there is no backup")?;
        world.cluster.ask(&format!("backup restore {id} --as {name}"))?;
        let files = world.volumes[0].application.files.clone();
        world.compare(&[(name.to_owned(), files)])
    }

    fn objects(&self) -> anyhow::Result<u64> {
        let bucket = self.s3.prefix().with_file_name("");
        Ok(shell::read(Command::new("find").arg(bucket).args(["-type", "f"]))?.lines().count() as u64)
    }
}
