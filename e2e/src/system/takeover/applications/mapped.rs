//! mmap: a program writes through a shared mapping and reads through the file, and the other way round.

use super::program::{Rounds, compile};
use super::{Made, World};

/// Compiles it. Its file is read once more after a restart.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let program = compile(world, "mapped", include_str!("mapped.c"))?;
    Ok(vec![("mapped", Box::new(Rounds::new(&program, &[], world.mount.join("mapped"))))])
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use crate::system::takeover::applications::tests::{Trial, passes};

    #[test]
    fn a_mapping_and_its_file_agree() {
        passes("mapped", 10);
    }

    #[test]
    fn a_changed_page_is_found() {
        let trial = Trial::start("mapped", 3);
        let file = File::options().write(true).open(trial.mount().join("mapped")).expect("open");
        for page in 0..512 {
            file.write_all_at(&[1; 8], page * 4096).expect("write");
        }
        let error = trial.finish().expect_err("bytes are wrong");
        assert!(format!("{error:#}").contains("not what was stored"), "{error:#}");
    }
}
