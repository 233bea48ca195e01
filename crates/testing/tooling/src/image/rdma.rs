//! The files of rdma-core for the product's image. The binary loads them at run time, so `ldd` does not list them.

use std::fs;
use std::path::{Path, PathBuf};

/// The Debian packages that contain the files. Debian 13 renamed the first one, which still provides this name.
pub const PACKAGES: [&str; 2] = ["librdmacm1", "ibverbs-providers"];

/// The absolute paths of librdmacm, the providers and their configuration below `root`. Empty unless all are there.
pub fn files(root: &Path, triplet: &str) -> Vec<PathBuf> {
    let list = |directory: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        entries.map(|entry| directory.join(entry.file_name())).collect()
    };
    let libraries = Path::new("usr/lib").join(triplet);
    let parts = [
        vec![libraries.join("librdmacm.so.1")],
        list(&libraries.join("libibverbs")),
        list("etc/libibverbs.d".as_ref()),
    ];
    if !parts.iter().all(|files| !files.is_empty() && files.iter().all(|file| root.join(file).is_file())) {
        return Vec::new();
    }
    parts.concat().into_iter().map(|file| Path::new("/").join(file)).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    #[test]
    fn the_image_gets_all_of_rdma_core_or_nothing() {
        let root = tempfile::tempdir().expect("a directory");
        let all =
            ["/usr/lib/t/librdmacm.so.1", "/usr/lib/t/libibverbs/librxe.so", "/etc/libibverbs.d/rxe.driver"];
        for file in all {
            assert!(super::files(root.path(), "t").is_empty());
            let place = root.path().join(&file[1..]);
            fs::create_dir_all(place.parent().expect("a directory")).expect("created");
            fs::write(place, "").expect("written");
        }
        assert_eq!(super::files(root.path(), "t"), all.map(PathBuf::from));
    }
}
