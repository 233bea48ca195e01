//! A volume as the layers of an overlay, compared with a local directory.

use std::path::Path;
use std::process::Command;

use super::World;
use super::shared::Two;

/// Runs `overlay.py` in a mount namespace of its own. It prints the attributes of each file.
fn changed_layer(dir: &Path, wrapper: &[&str]) -> String {
    let dir = tempfile::tempdir_in(dir).expect("a folder");
    let mut command = Command::new("unshare");
    command.arg("--mount").args(wrapper).args(["python3", "-c", include_str!("overlay.py")]);
    let output = command.current_dir(dir.path()).output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn compare(volume: &Path) {
    for wrapper in
        [&[][..], &["env", "OPTIONS=,metacopy=on"], &["--map-root-user", "env", "OPTIONS=,userxattr"]]
    {
        let local = changed_layer(Path::new(env!("CARGO_TARGET_TMPDIR")), wrapper);
        assert!(local.contains("touched 0o106755") && local.contains("chowned 0o100755"), "{local}");
        let found = changed_layer(volume, wrapper);
        assert!(found == local, "{wrapper:?}: the volume has\n{found}\ninstead of\n{local}");
    }
}

#[test]
fn an_overlay_keeps_and_clears_privileges_as_on_a_local_filesystem() {
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    compare(&world.dir);
    world.stop(mount);
    let Some(mut two) = Two::new() else { return };
    compare(&two.dirs[0]);
    two.end();
}
