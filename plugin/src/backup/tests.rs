use std::fs;
use std::io::Write;

use super::{Target, question_if_mistaken};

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
fn only_the_bare_word_list_is_questioned() {
    let asks = ["list", "./list", "list.bak"].map(|file| question_if_mistaken(file.as_ref()).is_some());
    assert_eq!(asks, [true, false, false]);
}
