//! Tests of the table: which sets it takes, its stored form, and what a restore leaves of it.

use super::{Home, Roster, SetsError, Table};

/// Each letter is a server, and slashes divide the sets.
fn sets(text: &str) -> Vec<Vec<String>> {
    let set = |set: &str| set.chars().map(|host| format!("{host}:7")).collect();
    text.split_terminator('/').map(set).collect()
}

fn request(table: &mut Table, text: &str) -> Result<(), SetsError> {
    table.request(sets(text), 3, &sets("abc")[0], 4)
}

#[test]
fn bad_sets_are_refused_and_change_nothing() {
    let mut table = Table::default();
    assert_eq!(table.request(sets("def"), 1, &sets("a")[0], 4), Err(SetsError::FirstSetIncomplete));
    request(&mut table, "def/ghi").unwrap();
    table.set_home(3, Home { set: 1, ..Home::default() });
    let before = table.clone();
    for (text, error) in [
        ("def/ghijk", SetsError::Size { set: 2, len: 5, size: 3 }),
        ("def/ghi/jkl/mno", SetsError::TooManySets { sets: 5, count: 4 }),
        ("def/ghc", SetsError::InFirstSet("c:7".into())),
        ("def/ghg", SetsError::Repeated("g:7".into())),
        ("ghi", SetsError::Repeated("g:7".into())),
        ("dxy/ghi", SetsError::Replaced(1)),
    ] {
        assert_eq!(request(&mut table, text), Err(error), "{text}");
    }
    let portless = vec![vec!["d:7".into(), "e:7".into(), "f".into()]];
    assert_eq!(table.request(portless, 3, &[], 4), Err(SetsError::Address("f".into())));
    assert_eq!(table, before);
    let ten = vec![sets("defgh").remove(0); 9];
    assert_eq!(Table::default().request(ten, 5, &[], 16), Err(SetsError::TooManyServers(50)));
}

#[test]
fn omitted_sets_leave_until_they_are_listed_again() {
    let mut table = Table::default();
    request(&mut table, "def/ghi").unwrap();
    table.set_home(3, Home { set: 1, ..Home::default() });
    for (text, staying, all) in [("def", 2, "def/ghi"), ("", 1, "def/ghi"), ("dex/uvw", 3, "dex/uvw")] {
        request(&mut table, text).unwrap();
        assert_eq!((table.staying(), &table.sets), (staying, &sets(all)), "{text}");
    }
    assert_eq!(["x:7", "w:7", "a:7"].map(|address| table.set_of(address)), [Some(1), Some(2), None]);
}

#[test]
fn a_move_is_reversed_once() {
    let mut table = Table { sets: sets("def"), ..Table::default() };
    table.set_home(2, Home { target: Some(1), ..Home::default() });
    assert_eq!(table.servers_of(2, &sets("abc")[0]), sets("abcdef")[0]);
    for _ in 0..2 {
        table.cancel_move();
        assert!(table.paused);
        assert_eq!(table.moving(), Some((2, Home { set: 1, target: Some(0), is_reversed: true })));
    }
}

#[test]
fn the_record_has_its_documented_form_and_a_restore_keeps_only_the_division() {
    let stored = r#"{"generation":5,"serial":9,"first":3,"count":4,"sets":[["d:7","e:7","f:7"]],"leaving":0,"paused":true,"homes":{"3":{"set":0,"target":1,"is_reversed":false}}}"#;
    let table: Table = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&table).unwrap(), stored);
    assert_eq!(table.clone().in_generation(5), table);
    let former = sets("def").concat();
    let mut reset = Table { generation: 6, serial: 9, first: 3, count: 4, former, ..Table::default() };
    assert_eq!(table.in_generation(6), reset);
    let is_outside =
        |table: &Table, address: &str, first: &str| table.keeps_outside(address, &sets(first)[0]);
    assert!(is_outside(&reset.clone().in_generation(7), "e:7", "a"));
    assert!(!is_outside(&reset, "b:7", "a") && !is_outside(&reset, "e:7", "d"));
    request(&mut reset, "").unwrap();
    assert!(!is_outside(&reset, "e:7", "a"));
}

#[test]
fn a_server_of_another_set_cannot_join_set_0() {
    let table = Table { sets: vec![vec!["d:7".into()]], leaving: 1, ..Table::default() };
    assert!(table.objection_to_joining("d:7").is_some_and(|why| why.contains("--replicas")));
    assert_eq!(table.objection_to_joining("c:7"), None);
}

#[test]
fn a_second_address_changes_only_once_the_first_has_its_vote() {
    let mut before = Table { sets: sets("xef"), ..Table::default() };
    before.set_home(3, Home { set: 1, ..Home::default() });
    for (voters, wanted, is_taken) in [
        ("def", "xyf", false),
        ("xef", "xyf", true),
        ("def", "yef", true),
        ("def", "def", true),
        ("", "xyf", false),
        ("", "fex", true),
    ] {
        let roster = |voters| (3, Roster { voters, ..Roster::default() });
        let (rosters, after) =
            (sets(voters).into_iter().map(roster).collect(), Table { sets: sets(wanted), ..before.clone() });
        assert_eq!(after.check_voters(&before, &[], &rosters).is_ok(), is_taken, "{voters} to {wanted}");
    }
}
