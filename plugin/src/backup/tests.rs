use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use super::{Target, question_if_mistaken, restrict_to_owner};

#[test]
fn only_a_whole_backup_gets_its_name_and_nothing_else_is_replaced() {
    let tmp = tempfile::tempdir().expect("a folder");
    let file = tmp.path().join("backup");
    let target = Target::check(&file).expect("nothing is there");
    target.write(|out| Ok(out.write_all(b"HFMBKP01 and then nothing")?)).expect("written");
    let why = format!("{:#}", target.finish().expect_err("it is not whole"));
    assert!(why.contains("is truncated"), "{why}");
    drop(target);
    assert_eq!(fs::read_dir(tmp.path()).expect("listed").count(), 0, "nothing is left of it");

    fs::write(&file, "a thesis").expect("written");
    let refused = |path| match Target::check(path) {
        Err(error) => format!("{error:#}"),
        Ok(_) => panic!("must be refused"),
    };
    assert!(refused(&file).contains("is not a backup"));
    assert!(refused(tmp.path()).contains("is a directory"));
    assert!(refused(&tmp.path().join("no/where")).contains("create the directory first"));
    assert_eq!(fs::read(&file).expect("there"), b"a thesis");
}

#[test]
fn only_its_owner_can_read_a_named_or_a_redirected_backup() {
    let tmp = tempfile::tempdir().expect("a directory");
    let mode = |file: &File| file.metadata().expect("it exists").permissions().mode() & 0o777;
    let target = Target::check(&tmp.path().join("named")).expect("nothing is there");
    target.write(|_| Ok(())).expect("written");
    assert_eq!(mode(&File::open(&target.partial).expect("opened")), 0o600);

    let redirected = File::create(tmp.path().join("redirected")).expect("created");
    let not_a_file = File::open(tmp.path()).expect("opened");
    for out in [&redirected, &not_a_file] {
        out.set_permissions(Permissions::from_mode(0o755)).expect("set");
        restrict_to_owner(out.as_fd()).expect("restricted");
    }
    assert_eq!((mode(&redirected), mode(&not_a_file)), (0o600, 0o755));
}

#[test]
fn only_the_bare_word_list_is_questioned() {
    let asks = ["list", "./list", "list.bak"].map(|file| question_if_mistaken(file.as_ref()).is_some());
    assert_eq!(asks, [true, false, false]);
}
