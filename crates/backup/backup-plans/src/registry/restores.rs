//! The requests about restores, and the steps that the leader takes itself; see [`Phase`].

use std::collections::BTreeMap;

use backup::restore::{self, RestoreError};
use meta_client::Affinity;
use status::admin::AdminAnswer;
use status::problem::{Code, Problem};
use status::text::{count, listed};
use status::volume_backup::{RestoreSpec, VolumeBackupAnswer as Answer};
use types::{ByteSize, Encryption, VolumeId, VolumeOption, VolumeOptions, block, spelling};
use volumes::{DiskSpace, VolumeAdmin};

use super::{Registry, not_found, step};
use crate::protocol::{Source, Subject};
use crate::records::{Phase, RestoreRecord};
use crate::state::{State, shortened};
use crate::{require, unavailable, validate};

/// The most restores that have not ended, and the most records of restores.
const ACTIVE_MAX: usize = 1_024;
const RECORDS_MAX: usize = 4_096;

/// For how many seconds the record of a restore stays after its end.
const ENDED_KEPT: u64 = 7 * 86_400;

/// The operator repeats its request for as long as the resource exists. After a failure, it starts a new attempt only after so many
/// seconds: sooner if the last one downloaded nothing.
const OWNER_PAUSE: u64 = 60;
const OWNER_PAUSE_AFTER_COPYING: u64 = 3_600;

/// The sets of saved options to leave out, in the order in which they are tried. This cluster may lack a bucket, or have fewer nodes.
const OMISSIONS: [&[&str]; 4] = [
    &[],
    &[VolumeOptions::TIER, VolumeOptions::COLD_REDUNDANCY],
    &[VolumeOptions::REDUNDANCY],
    &[VolumeOptions::TIER, VolumeOptions::COLD_REDUNDANCY, VolumeOptions::REDUNDANCY],
];

impl Registry {
    pub(super) async fn start_restore(
        &self,
        by: &str,
        spec: RestoreSpec,
        is_kubernetes: bool,
    ) -> Result<Answer, Problem> {
        validate::restore(&spec)?;
        let (name, has_owner) = (spec.name.clone(), spec.owner.is_some());
        let managed = "Kubernetes manages the volumes; use `kubectl holdfast backup restore`";
        require(has_owner || !is_kubernetes, Code::Refused, managed)?;
        self.require_level().await?;
        self.require_targets(spec.target.as_deref())?;
        if !has_owner {
            self.require_worker().await?;
        }
        let _turn = self.turn().await?;
        let find = async { volumes::volume_named(self.service.as_ref(), &name).await.map_err(unavailable) };
        let volume = step(find).await?.map(|volume| volume.id.0);
        if let Some(known) = self.get::<RestoreRecord>(&name) {
            if known.spec == spec && is_repeated(&known, volume, self.now().secs()) {
                return self.show_restore(&name);
            }
            let busy = format!(
                "another backup is being restored as {name}; wait for that, cancel it, or choose another name"
            );
            require(known.ended.is_some(), Code::Exists, busy)?;
        }
        require(
            volume.is_none(),
            Code::Exists,
            format!("volume {name} already exists; choose another name"),
        )?;
        let active = self.state.lock().records.restores.values().filter(|one| one.ended.is_none()).count();
        require(
            active < ACTIVE_MAX,
            Code::Unavailable,
            format!("{ACTIVE_MAX} restores are under way; try again later"),
        )?;
        tracing::info!(by, volume = name, backup = spec.backup, "restoring a volume backup");
        self.advance(RestoreRecord { spec, id: self.number(), ..RestoreRecord::default() }, Phase::Locating)
            .await?;
        self.show_restore(&name)
    }

    pub(super) fn show_restore(&self, name: &str) -> Result<Answer, Problem> {
        let restore = self.restore(name)?;
        Ok(Answer::Restore(Box::new(self.state.lock().restore_report(&restore, self.now()))))
    }

    pub(super) async fn cancel_restore(&self, by: &str, name: &str) -> Result<Answer, Problem> {
        let _turn = self.turn().await?;
        let Some(known) = self.get::<RestoreRecord>(name) else { return Ok(Answer::Done) };
        // The volume may already be in use.
        require(
            known.phase != Phase::Finishing,
            Code::Unavailable,
            format!("the restore of {name} is just finishing"),
        )?;
        if known.ended.is_none() {
            self.give_up(known, "it was canceled").await?;
            self.take_step(name).await?;
            tracing::info!(by, volume = name, "canceled a restore");
        }
        self.delete::<RestoreRecord>(name).await?;
        Ok(Answer::Done)
    }

    pub(super) fn restore(&self, name: &str) -> Result<RestoreRecord, Problem> {
        self.get(name).ok_or_else(|| not_found("the restore of", name, "restores"))
    }

    /// Records that a restore has reached a phase.
    pub(super) async fn advance(&self, restore: RestoreRecord, phase: Phase) -> Result<(), Problem> {
        let name = restore.spec.name.clone();
        let ended = matches!(phase, Phase::Done | Phase::Failed).then(|| self.now().secs());
        let end_task = |state: &mut State| state.restart(&Subject::Restore(name.clone()));
        self.put_and(&name, RestoreRecord { phase, ended, ..restore }, end_task).await
    }

    /// Records that a restore cannot succeed.
    pub(super) async fn give_up(&self, restore: RestoreRecord, why: &str) -> Result<(), Problem> {
        tracing::warn!(volume = restore.spec.name, why, "a restore has ended without its volume");
        self.advance(RestoreRecord { message: Some(shortened(why)), ..restore }, Phase::Discarding).await
    }

    /// Takes the next step of a restore, if that is the leader's. The caller has the turn, and repeats a step that fails.
    pub(super) async fn take_step(&self, name: &str) -> Result<(), Problem> {
        let (mut restore, service) = (self.restore(name)?, self.service.as_ref());
        let (id, before) = (restore.id, restore.phase);
        let done = step(async {
            match (before, restore.volume.map(VolumeId)) {
                (Phase::Creating, _) => self.create_volume(&mut restore).await.map(|()| Phase::Preparing),
                (Phase::Preparing, Some(volume)) => restore::prepare(service, id, volume, name)
                    .await
                    .map(|()| Phase::Copying)
                    .map_err(problem),
                (Phase::Finishing, Some(volume)) => {
                    let finished = restore::finish(service, self.clock.as_ref(), id, volume).await;
                    finished.map(|()| Phase::Done).map_err(problem)
                }
                (Phase::Discarding, _) => {
                    restore::cancel(service, id).await.map(|()| Phase::Failed).map_err(problem)
                }
                _ => Ok(before),
            }
        });
        match done.await {
            Ok(phase) if phase == before => Ok(()),
            Ok(phase) => self.advance(restore, phase).await,
            Err(problem) if problem.code == Code::Unavailable || before == Phase::Discarding => Err(problem),
            Err(problem) => self.give_up(restore, &problem.message).await,
        }
    }

    async fn create_volume(&self, restore: &mut RestoreRecord) -> Result<(), Problem> {
        let (service, name) = (self.service.as_ref(), restore::temporary_name(restore.id));
        let source =
            restore.source.clone().ok_or_else(|| Problem::new(Code::Failed, "its record names no backup"))?;
        if let Some(created) = volumes::volume_named(service, &name).await.map_err(unavailable)? {
            restore.volume = Some(created.id.0);
            return Ok(());
        }
        let has_master_key = self.state.lock().worker.as_ref().is_none_or(|worker| worker.has_master_key);
        let (bytes, options) = settings(&restore.spec, &source, has_master_key)?;
        let affinity = self.affinity(&restore.spec, &source);
        let admin = VolumeAdmin {
            service,
            installation: &self.installation,
            default_copies: self.driver.default_copies(),
            is_stretched: self.driver.is_stretched(),
            failure_domains: self.driver.nodes().await.map_err(unavailable)?,
            disks: DiskSpace::of(&self.driver),
            driver: Some(&self.driver),
            measurements: None,
            trash_owners: None,
        };
        let mut refusal = unavailable("unexpected answer to the creation of the volume");
        for omission in OMISSIONS {
            // Every cluster accepts the tier `local`, and without it the volume could be mirrored.
            let is_omitted = |name: &String, value: &String| {
                omission.contains(&name.as_str())
                    && !restore.spec.options.contains_key(name)
                    && value != types::Tier::Local.as_str()
            };
            let (omitted, kept): (BTreeMap<_, _>, _) =
                options.clone().into_iter().partition(|(name, value)| is_omitted(name, value));
            match admin.create_near(&name, bytes, kept, affinity.clone()).await {
                AdminAnswer::Volume(volume) => {
                    let omitted = listed(omitted.iter().map(|(name, value)| format!("{name} {value}")));
                    let note =
                        format!("{} was restored without {omitted}, because: {refusal}", restore.spec.name);
                    restore.message = (!omitted.is_empty()).then(|| shortened(&note));
                    restore.volume = Some(volume.id);
                    return Ok(());
                }
                AdminAnswer::Refused { why, temporary: true, .. } => return Err(unavailable(why)),
                AdminAnswer::Refused { why, code, .. } => refusal = Problem::new(code, why),
                _ => break,
            }
        }
        Err(refusal)
    }

    /// The volumes of one backup come to the same partition, so that one plan can cover them again.
    fn affinity(&self, spec: &RestoreSpec, source: &Source) -> Affinity {
        let is_sibling =
            |other: &&RestoreRecord| other.source.as_ref().is_some_and(|of| of.manifest == source.manifest);
        let sibling =
            || self.state.lock().records.restores.values().filter(is_sibling).find_map(|other| other.volume);
        let beside = |volume| Affinity::Partition(self.service.partition_of(VolumeId(volume)));
        let given = spec.partition.map(Affinity::Partition).or(spec.beside.map(beside));
        given
            .or(spec.partition_key.clone().map(Affinity::Key))
            .or_else(|| sibling().map(beside))
            .unwrap_or_default()
    }

    /// Deletes the records of restores that ended long ago, and the oldest ones beyond the limit.
    pub(super) async fn forget_restores(&self) -> Result<(), Problem> {
        let _turn = self.turn().await?;
        let ended = |(name, restore): (&String, &RestoreRecord)| Some((restore.ended?, name.clone()));
        let mut ended: Vec<_> = self.state.lock().records.restores.iter().filter_map(ended).collect();
        ended.sort_unstable();
        let old = ended.partition_point(|(at, _)| at + ENDED_KEPT < self.now().secs());
        for (_, name) in &ended[..old.max(ended.len().saturating_sub(RECORDS_MAX - ACTIVE_MAX))] {
            self.delete::<RestoreRecord>(name).await?;
        }
        Ok(())
    }
}

/// Whether a request with the settings of `known` asks about that restore, instead of for a new one. `volume` has its name now.
fn is_repeated(known: &RestoreRecord, volume: Option<u32>, now: u64) -> bool {
    let Some(ended) = known.ended else { return true };
    let pause = if known.volume.is_some() { OWNER_PAUSE_AFTER_COPYING } else { OWNER_PAUSE };
    // A user must not mistake a volume that has been changed since its restore for a fresh one.
    known.spec.owner.is_some()
        && if known.phase == Phase::Done { volume == known.volume } else { now.abs_diff(ended) < pause }
}

/// The size and the options of the new volume.
fn settings(
    spec: &RestoreSpec,
    source: &Source,
    has_master_key: bool,
) -> Result<(u64, BTreeMap<String, String>), Problem> {
    let Source { volume, used_bytes, unreadable_files, .. } = source;
    require(
        spec.partial || *unreadable_files == 0,
        Code::Refused,
        format!(
            "the backup lacks {} of {volume}; add --partial to restore the rest",
            count(*unreadable_files, "file")
        ),
    )?;
    let is_block = source.options.contains_key(VolumeOptions::BLOCK);
    let wants_block = spec.options.get(VolumeOptions::BLOCK).and_then(|value| spelling::boolean(value));
    require(
        wants_block.is_none_or(|wanted| wanted == is_block),
        Code::Invalid,
        format!(
            "{volume} was a {} volume, and a restore cannot change that; ask for the same mode",
            block::mode(is_block)
        ),
    )?;
    let (least, what) = if is_block { (source.size_bytes, "device space") } else { (*used_bytes, "data") };
    let bytes = spec.bytes.unwrap_or(source.size_bytes.max(least));
    let too_small = format!("the backup of {volume} has {} of {what}; choose a larger size", ByteSize(least));
    require(bytes >= least, Code::Invalid, too_small)?;
    let mut options = source.options.clone();
    // A backup of a later release may have options that this one lacks.
    options.retain(|name, value| VolumeOption::named(name).is_some_and(|option| option.parse(value).is_ok()));
    // The nodes and the disks of the backup's cluster may be gone, and a strict volume needs a claim that is tied to its node.
    options.retain(|name, _| !VolumeOptions::PLACEMENT.contains(&name.as_str()));
    let saved =
        if source.is_encrypted && !spec.allow_unencrypted { Encryption::Aes256Gcm } else { Encryption::None };
    options.insert(VolumeOptions::ENCRYPTION.to_owned(), saved.to_string());
    // The operator names the KMS key that a claim is to have. Without an operator, nothing can call a KMS.
    options.remove(VolumeOptions::KMS_KEY);
    options.extend(spec.options.clone());
    // The request names the mode only to have it checked. A StorageClass may serve both modes, whatever its consistency.
    if !is_block {
        options.remove(VolumeOptions::BLOCK);
    } else if spec.owner.is_some() {
        options.remove(VolumeOptions::CONSISTENCY);
    }
    let is_encrypted = Encryption::parse(&options[VolumeOptions::ENCRYPTION]) == Some(Encryption::Aes256Gcm);
    require(
        is_encrypted || !source.is_encrypted || spec.allow_unencrypted,
        Code::Refused,
        format!("{volume} was encrypted; add --unencrypted to restore it without encryption"),
    )?;
    let has_kms_key = options.get(VolumeOptions::KMS_KEY).is_some_and(|key| key != "none");
    require(
        !has_kms_key || spec.owner.is_some(),
        Code::Invalid,
        "a KMS needs Kubernetes, because only the operator calls it; restore with a key file instead",
    )?;
    require(
        has_master_key || has_kms_key || !is_encrypted,
        Code::Refused,
        "the new volume is to be encrypted, and the backup worker has no master key; start it with --key-file, or add --unencrypted",
    )?;
    Ok((bytes, options))
}

fn problem(error: RestoreError) -> Problem {
    Problem::new(
        if error.is_transient() { Code::Unavailable } else { Code::RestoreFailed },
        error.to_string(),
    )
}

#[cfg(test)]
mod tests {
    use backup_format::{BackupId, ManifestName, SeriesId};
    use status::volume_backup::RestoreSpec;

    use super::{OWNER_PAUSE, is_repeated, settings};
    use crate::protocol::Source;
    use crate::records::{Phase, RestoreRecord};

    fn source() -> Source {
        let options =
            [("compression", "zstd"), ("ofNextYear", "on"), ("locality", "strict"), ("node", "gone")]
                .map(|(name, value)| (name.into(), value.into()));
        Source {
            target: "vault".into(),
            manifest: ManifestName {
                id: BackupId { series: SeriesId(1), number: 1 },
                time: 1,
                hash: [0; 32],
            },
            volume: "data".into(),
            size_bytes: 9,
            used_bytes: 5,
            is_encrypted: true,
            unreadable_files: 0,
            options: options.into(),
            path_policies: Vec::new(),
        }
    }

    #[test]
    fn an_encrypted_volume_loses_its_encryption_only_on_request() {
        // The class's option, the flag, and whether there is a master key.
        let cases = [
            (None, false, true, Some(true)),
            (None, false, false, None),
            (None, true, false, Some(false)),
            (Some("none"), false, true, None),
            (Some("none"), true, true, Some(false)),
        ];
        for (option, allow_unencrypted, has_key, expected) in cases {
            let options = option.map(|value| ("encryption".into(), value.into())).into_iter().collect();
            let spec = RestoreSpec { options, allow_unencrypted, ..RestoreSpec::default() };
            let options = settings(&spec, &source(), has_key).ok().map(|(_, options)| options);
            assert_eq!(
                options.map(|options| options["encryption"] != "none"),
                expected,
                "{spec:?} {has_key}"
            );
        }
    }

    #[test]
    fn only_the_operator_restores_with_a_kms_key() {
        let mut saved = source();
        saved.options.insert("kmsKey".into(), "old".into());
        assert!(settings(&RestoreSpec::default(), &saved, false).is_err());
        let mut spec =
            RestoreSpec { options: [("kmsKey".into(), "new".into())].into(), ..RestoreSpec::default() };
        assert!(settings(&spec, &saved, true).is_err());
        spec.owner = Some("Volume/v".into());
        assert_eq!(settings(&spec, &saved, false).expect("settings").1["kmsKey"], "new");
    }

    #[test]
    fn a_restore_keeps_the_known_options_and_is_refused_if_it_would_be_incomplete() {
        let (bytes, options) = settings(&RestoreSpec::default(), &source(), true).expect("settings");
        assert_eq!(
            (bytes, options.into_keys().collect::<Vec<_>>().join(" ")),
            (9, "compression encryption".into())
        );
        assert!(
            settings(&RestoreSpec { bytes: Some(4), ..RestoreSpec::default() }, &source(), true).is_err()
        );
        let partial = Source { unreadable_files: 1, ..source() };
        let is_allowed =
            |flag| settings(&RestoreSpec { partial: flag, ..RestoreSpec::default() }, &partial, true).is_ok();
        assert_eq!([false, true].map(is_allowed), [false, true]);
    }

    #[test]
    fn a_restore_keeps_the_mode_and_the_whole_device() {
        let mut device = Source { used_bytes: 12, ..source() };
        device.options.insert("block".into(), "true".into());
        let restore = |source: &Source, bytes, options: &[(&str, &str)]| {
            let options = options.iter().map(|&(name, value)| (name.into(), value.into())).collect();
            let spec =
                RestoreSpec { bytes, options, owner: Some("Volume/v".into()), ..RestoreSpec::default() };
            let (bytes, options) = settings(&spec, source, true).ok()?;
            Some((bytes, options.contains_key("block"), options.contains_key("consistency")))
        };
        assert_eq!(restore(&device, None, &[("consistency", "strict")]), Some((9, true, false)));
        assert_eq!(restore(&device, Some(8), &[]), None);
        assert_eq!(restore(&device, None, &[("block", "false")]), None);
        assert_eq!(restore(&source(), None, &[("block", "true")]), None);
        assert_eq!(restore(&source(), Some(8), &[("block", "false")]), Some((8, false, false)));
    }

    #[test]
    fn only_an_owner_is_shown_a_restore_that_has_ended_instead_of_starting_another() {
        let mut known =
            RestoreRecord { phase: Phase::Done, volume: Some(3), ended: Some(0), ..RestoreRecord::default() };
        assert!(!is_repeated(&known, Some(3), 0));
        known.spec.owner = Some("Volume/v".into());
        assert_eq!(
            [Some(3), Some(4), None].map(|volume| is_repeated(&known, volume, 0)),
            [true, false, false]
        );
        (known.phase, known.volume) = (Phase::Failed, None);
        assert_eq!([1, OWNER_PAUSE].map(|now| is_repeated(&known, None, now)), [true, false]);
    }
}
