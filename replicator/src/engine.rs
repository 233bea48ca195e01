//! One interface for the one-way and the two-way engine.

use std::sync::Arc;

use meta_client::MetaService;
use one_way::{Error, Site, SkippedFiles};
use sites::protocol::Record;
use two_way::SiteNames;

use crate::peer::Channel;
use crate::standing::Standing;

pub(crate) enum Engine {
    OneWay(Box<one_way::Replicator>),
    TwoWay(Box<two_way::Replicator>, Arc<dyn MetaService>),
}

/// What an engine has seen since it started.
pub(crate) struct EngineStats {
    pub(crate) problem: Option<Error>,
    /// In both directions.
    pub(crate) bytes: u64,
    pub(crate) rounds: u64,
    /// The files that this site could not send.
    pub(crate) skipped: SkippedFiles,
}

impl Engine {
    /// `our_name` is the other site's name for this one.
    pub(crate) fn new(site: Site, record: &Record, link: Arc<Channel>, our_name: &str) -> Engine {
        if !record.two_way {
            return Engine::OneWay(Box::new(one_way::Replicator::new(site, &record.spec.name, link)));
        }
        let names = SiteNames { ours: our_name.to_owned(), theirs: record.spec.site.clone() };
        Engine::TwoWay(
            Box::new(two_way::Replicator::new(site.clone(), record.volumes(), link, names)),
            site.service,
        )
    }

    /// Runs this site's part of a round. Returns `false` if it has to wait for its turn.
    pub(crate) async fn step(&self) -> Result<bool, Error> {
        match self {
            Engine::OneWay(engine) => engine.step().await.map(|_| true),
            Engine::TwoWay(engine, _) => engine.step().await.map(|round| round.is_some()),
        }
    }

    /// Whether the other site cannot continue until this one has taken a step.
    pub(crate) fn is_awaited(&self) -> bool {
        matches!(self, Engine::TwoWay(engine, _) if engine.is_awaited())
    }

    /// Whether a request is fulfilled, after so many complete steps that began later. Its number is its time in milliseconds.
    pub(crate) async fn has_synced(&self, record: &Record, request: u64, steps: u32) -> bool {
        match self {
            Engine::OneWay(_) => steps > 0,
            // The first turn takes the snapshot, and the second follows its merge. Each volume has its own turns.
            Engine::TwoWay(_, service) if steps > 1 => {
                let summary = two_way::control::state(service.as_ref(), &record.volumes()).await;
                summary
                    .is_ok_and(|summary| summary.synced.is_some_and(|at| at.0 / 1_000_000 >= request as i64))
            }
            Engine::TwoWay(..) => false,
        }
    }

    pub(crate) async fn answer(&self, request: &[u8]) -> Vec<u8> {
        match self {
            Engine::OneWay(engine) => engine.answer(request).await,
            Engine::TwoWay(engine, _) => engine.answer(request).await,
        }
    }

    /// The volumes whose content differs between the sites, and the first such files of a two-way replication.
    pub(crate) async fn verify(&self) -> Result<(Vec<String>, Vec<String>), Error> {
        match self {
            Engine::OneWay(engine) => engine.verify().await.map(|verified| (verified.differing, Vec::new())),
            Engine::TwoWay(engine, _) => {
                let (mut volumes, mut files) = (Vec::new(), Vec::new());
                for (volume, differences) in engine.verify().await? {
                    files.extend(
                        differences.iter().map(|file| format!("{volume}:{}: {}", file.path, file.what)),
                    );
                    volumes.push(volume);
                }
                Ok((volumes, files))
            }
        }
    }

    pub(crate) fn stats(&self) -> EngineStats {
        match self {
            Engine::OneWay(engine) => {
                let one_way::Status { problem, sent_bytes, received_bytes, rounds, skipped, .. } =
                    engine.status();
                EngineStats { problem, bytes: sent_bytes + received_bytes, rounds, skipped }
            }
            Engine::TwoWay(engine, _) => {
                let two_way::Status { problem, sent_bytes, received_bytes, rounds, skipped } =
                    engine.status();
                let skipped = SkippedFiles {
                    count: skipped.values().map(|files| files.count).sum(),
                    named: skipped.into_values().flat_map(|files| files.named).collect(),
                };
                EngineStats { problem, bytes: sent_bytes + received_bytes, rounds, skipped }
            }
        }
    }

    /// The role and the sizes of a one-way replication, if they can be read.
    pub(crate) async fn standing(&self) -> Standing {
        let Engine::OneWay(engine) = self else { return Standing::default() };
        let Ok((role, sizes)) = engine.role_and_sizes().await else { return Standing::default() };
        Standing { is_secondary: role == one_way::Role::Secondary, sizes, ..Standing::default() }
    }

    /// The files that have arrived one way without some of their data. There are none while the metadata cannot be read.
    pub(crate) async fn incomplete_files(&self) -> SkippedFiles {
        match self {
            Engine::OneWay(engine) => engine.incomplete_files().await.unwrap_or_default(),
            Engine::TwoWay(..) => SkippedFiles::default(),
        }
    }

    /// Ends the sessions that outlast a step.
    pub(crate) async fn close(&self) {
        if let Engine::TwoWay(engine, _) = self {
            engine.close().await;
        }
    }
}
