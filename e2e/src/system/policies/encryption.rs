//! Encryption on one machine.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use status::variables::ALLOW_UNENCRYPTED;
use tooling::shell;

use super::{BACKGROUND_MAX, MIB, has, refused, with_volume, write_synced};
use crate::harness::served::Up;
use crate::harness::wait::until;

const SECRET: &str = "known plaintext of an encrypted file";

/// The same for a volume without encryption, which shows that the search works.
const PUBLIC: &str = "known plaintext of a plain file";

/// Whether any file in `dir` contains the text.
pub fn is_stored(dir: &Path, text: &str) -> anyhow::Result<bool> {
    let search = ["--recursive", "--quiet", "--fixed-strings", "--devices=skip", text];
    let found = Command::new("grep").args(search).arg(dir).env("LC_ALL", "C").status()?;
    ensure!(matches!(found.code(), Some(0 | 1)), "grep failed: {found}");
    Ok(found.success())
}

/// A link, an attribute, a file that would be inline, one of several extents, and synced writes that become intents.
fn write_files(mount: &Path, prefix: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    let mut large = text.repeat(2 * MIB / text.len()).into_bytes();
    write_synced(&mount.join(format!("{prefix}-small")), text.as_bytes())?;
    let (small, link) = (mount.join(format!("{prefix}-small")), mount.join(format!("{prefix}-link")));
    std::os::unix::fs::symlink(text, &link)?;
    rustix::fs::setxattr(&small, "user.note", text.as_bytes(), rustix::fs::XattrFlags::empty())?;
    ensure!(fs::read_link(&link)? == Path::new(text), "the link has another target");
    write_synced(&mount.join(format!("{prefix}-large")), &large)?;
    let file = File::options().write(true).open(mount.join(format!("{prefix}-large")))?;
    for offset in [5, 9_000, 70_000] {
        file.write_all_at(text.as_bytes(), offset as u64).and_then(|()| file.sync_all())?;
        large[offset..][..text.len()].copy_from_slice(text.as_bytes());
    }
    Ok(large)
}

pub fn no_plaintext(dir: &Path) -> anyhow::Result<()> {
    let (mut up, key_file) = (Up::in_folder(dir, "256MiB"), dir.join("keys"));
    let [old, new, other] = ["a", "b", "c"].map(|letter| letter.repeat(32));
    let served = up.start()?;
    refused(up.ask("volume create secret --encryption aes-256-gcm"), "--key-file")?;
    served.stop()?;
    fs::write(&key_file, format!("1:{old}\n"))?;
    up.args.insert(0, format!("--key-file={}", key_file.display()));
    let said = shell::printed(&shell::output(up.command().env_remove(ALLOW_UNENCRYPTED))?);
    ensure!(said.contains("volume 'default' is not encrypted"), "the key was ignored: {said}");
    let mount = with_volume(&mut up, "secret", "--encryption aes-256-gcm")?;

    // Without the key, only the encrypted volume fails.
    let served = Up { args: up.args[1..].to_vec(), ..up.clone() }.start()?;
    until(BACKGROUND_MAX, "the missing key reported", || is_stored(&up.log, "no key was given"))?;
    write_synced(&up.mount.join("beside"), PUBLIC.as_bytes())?;
    served.stop()?;

    let served = up.start()?;
    write_files(&up.mount, "plain", PUBLIC)?;
    let large = write_files(&mount, "exclusive", SECRET)?;
    until(BACKGROUND_MAX, "an encrypted intent", || {
        write_synced(&mount.join("logged"), SECRET.as_bytes())?;
        let status = served.status()?;
        let mut mounts = status["mounts"].as_array().into_iter().flatten();
        Ok(mounts.any(|mount| mount["volume"] == "secret" && mount["intents"].as_u64() > Some(0)))
    })?;
    up.ask("snapshot create first secret")?;

    // Neither a rotation nor a failover without the key file disturbs the mount.
    fs::write(&key_file, format!("1:{old}\n2:{new}\n"))?;
    until(BACKGROUND_MAX, "the key rotated", || {
        Ok(up.ask("policy get secret")?.contains("aes-256-gcm, key 2"))
    })?;
    fs::remove_file(&key_file)?;
    served.engine()?.kill(BACKGROUND_MAX)?;
    write_files(&mount, "resumed", SECRET)?;
    until(BACKGROUND_MAX, "the status served", || Ok(served.status().is_ok()))?;
    up.ask("volume clone secret@first copy")?;
    served.stop()?;

    for (keys, error) in [(format!("1:{old}"), "lacks key 2"), (format!("2:{other}"), "key 2 is not the one")]
    {
        fs::write(&key_file, keys)?;
        refused(up.start().map(|_| String::new()), error)?;
    }
    fs::write(&key_file, format!("2:{new}"))?;
    let (copy, created) = (up.also_mount("copy")?, up.also_mount("created-by-up")?);
    fs::create_dir(dir.join("second"))?;
    up.args.push(format!("--mount=secret={}", dir.join("second").display()));
    let served = up.start()?;
    write_files(&mount, "shared", SECRET)?;
    write_files(&created, "new", SECRET)?;
    for (mount, prefix) in
        [(&copy, "exclusive"), (&dir.join("second"), "resumed"), (&dir.join("second"), "shared")]
    {
        has(&mount.join(format!("{prefix}-large")), &large)?;
        has(&mount.join(format!("{prefix}-small")), SECRET.as_bytes())?;
    }
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    served.stop()?;
    up.fsck()?;
    ensure!(
        is_stored(&up.data, PUBLIC)? && is_stored(&backup, PUBLIC)?,
        "the search does not find plaintext"
    );
    for text in [SECRET, &old, &new] {
        for place in [&up.data, &up.log, &backup] {
            ensure!(!is_stored(place, text)?, "{text:?} is in {}", place.display());
        }
    }
    Ok(())
}

/// A mount wraps the key with a master key that nobody keeps.
pub fn earlier_key(dir: &Path) -> anyhow::Result<()> {
    let (mut up, key_file) = (Up::in_folder(dir, "256MiB"), dir.join("keys"));
    let (unmounted, good) = (up.clone(), format!("1:{}\n", "a".repeat(32)));
    // This creates the volume `default` without encryption.
    up.start()?.stop()?;
    up.args.push(format!("--key-file={}", key_file.display()));
    fs::write(&key_file, &good)?;
    let mount = with_volume(&mut up, "secret", "--encryption aes-256-gcm")?;
    let served = up.start()?;
    write_synced(&mount.join("file"), SECRET.as_bytes())?;
    up.ask("snapshot create first secret")?;
    served.stop()?;
    fs::write(&key_file, format!("{good}2:{}", "b".repeat(32)))?;
    let (served, backup) = (up.start()?, dir.join("backup"));
    up.ask(&format!("metadata backup {}", backup.display()))?;
    served.stop()?;
    fs::write(&key_file, &good)?;
    refused(up.start().map(|_| String::new()), "holdfast key list")?;
    up.ask(&format!("metadata restore {}", backup.display()))?;

    let served = unmounted.start()?;
    up.ask("volume clone secret@first copy")?;
    refused(up.ask("key list default"), "not encrypted")?;
    refused(up.ask("key restore secret 2"), "no such key")?;
    refused(up.ask("key delete secret 1 2 --yes"), "no key 2")?;
    for volume in ["secret", "copy"] {
        up.ask(&format!("key restore {volume} 1"))?;
    }
    up.ask("key delete secret 2 --yes")?;
    let keys: status::keys::KeysReport = serde_json::from_str(&up.ask("key list secret --json")?)?;
    ensure!(matches!(&keys.earlier[..], [only] if only.current && only.replaced_by.is_some()), "{keys:?}");
    served.stop()?;

    let copy = up.also_mount("copy")?;
    let served = up.start()?;
    [mount, copy].iter().try_for_each(|mount| has(&mount.join("file"), SECRET.as_bytes()))?;
    served.stop()?;
    up.fsck()
}
