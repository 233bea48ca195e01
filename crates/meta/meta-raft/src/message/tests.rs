use std::collections::{BTreeMap, BTreeSet};

use test_support::settings::seed;

use super::{Candidate, End, Head, Identity, Part, Request, Response};
use crate::members::Members;
use crate::record::{Ballot, Payload, Position};

const HEAD: Head = Head { group: 0, to: 2, from: 1 };

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

fn members() -> Members {
    let nodes = BTreeMap::from([(1, "a:1".to_owned()), (2, "b:1".to_owned())]);
    Members { set_at: None, configs: vec![BTreeSet::from([1, 2])], nodes }
}

fn requests() -> Vec<Request> {
    let ballot = Ballot { term: 3, node: 1, committed: true };
    let candidate = Candidate { ballot, last: Some(at(2, 9)), is_transfer: true };
    let entries = vec![
        (at(3, 10), Payload::Blank),
        (at(3, 11), Payload::Commands([1, 2, 3].into())),
        (at(3, 12), Payload::Members(members())),
    ];
    let part = Part {
        ballot,
        snapshot: 77,
        number: 0,
        position: at(2, 9),
        level: 0,
        rows: vec![(vec![1, 5], vec![]), (vec![1, 6], vec![7; 9])],
        end: None,
    };
    let end = Some(End { members: members(), rows: 5 });
    vec![
        Request::Append { ballot, before: Some(at(2, 9)), committed: Some(at(2, 8)), entries },
        Request::Append { ballot, before: None, committed: None, entries: Vec::new() },
        Request::Vote(candidate.clone()),
        Request::PreVote(Candidate { last: None, ..candidate }),
        Request::Transfer { ballot, to: 2, last: Some(at(2, 9)) },
        Request::Rows(part.clone()),
        Request::Rows(Part { level: 1, ..part.clone() }),
        Request::Rows(Part { number: 1, end, ..part }),
        Request::Identity,
        Request::Level,
        Request::Space,
        Request::Join { id: 9, address: "c:1".into() },
        Request::Leave { ids: vec![3, 4] },
    ]
}

fn responses() -> Vec<Response> {
    let ballot = Ballot { term: 4, node: 2, committed: false };
    vec![
        Response::Appended,
        Response::Conflict,
        Response::Higher(ballot),
        Response::Vote { ballot, last: Some(at(1, 2)), is_granted: true },
        Response::Taken,
        Response::Level(1),
        Response::Space(crate::Space::Full),
        Response::Space(crate::Space::Short),
        Response::Space(crate::Space::Enough),
        Response::Installed(ballot),
        Response::Identity(Identity { id: 2, is_member: true, leader: "a:1".into() }),
        Response::Refused("no".into()),
    ]
}

#[test]
fn what_is_said_is_understood() {
    for request in requests() {
        assert_eq!(Request::from_bytes(&request.to_bytes(HEAD)), Ok((HEAD, request)));
    }
    for response in responses() {
        assert_eq!(Response::from_bytes(&response.to_bytes(HEAD)), Ok((HEAD, response)));
    }
}

#[test]
fn messages_have_their_documented_bytes() {
    let vote = "01020000 00000000 0200000000000000 0100000000000000 \
                01 0300000000000000 0100000000000000 01 0200000000000000 0900000000000000 01";
    assert_eq!(hex::encode(requests()[2].to_bytes(HEAD)), vote.replace(' ', ""));
    let append = Request::Append {
        ballot: Ballot { term: 3, node: 1, committed: true },
        before: None,
        committed: None,
        entries: vec![(at(3, 0), Payload::Commands([0xaa].into()))],
    };
    let bytes = "01010000 00000000 0200000000000000 0100000000000000 \
                 01 0300000000000000 0100000000000000 \
                 00 0000000000000000 0000000000000000 00 0000000000000000 0000000000000000 \
                 01 0300000000000000 0000000000000000 01000000 aa";
    assert_eq!(hex::encode(append.to_bytes(HEAD)), bytes.replace(' ', ""));
}

/// Release 0.1 supports only the message kinds 1 to 8.
#[test]
fn only_a_snapshot_at_level_0_has_the_kind_that_release_0_1_accepts() {
    let (plain, raised) = (requests()[5].to_bytes(HEAD), requests()[6].to_bytes(HEAD));
    assert_eq!((plain[1], raised[1]), (5, 10));
    assert_eq!(raised[24..], [&[1, 0, 0, 0], &plain[24..]].concat());
}

/// A randomly mutated message either fails to decode, or encodes back to exactly the same bytes.
#[test]
fn noise_is_no_message_or_the_one_that_it_is() {
    let mut random = seed();
    let mut draw = move |end: usize| {
        random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (random >> 33) as usize % end
    };
    let requests: Vec<Vec<u8>> = requests().iter().map(|request| request.to_bytes(HEAD)).collect();
    let responses: Vec<Vec<u8>> = responses().iter().map(|response| response.to_bytes(HEAD)).collect();
    let mut refused = 0;
    for _ in 0..100_000 {
        let of = if draw(2) == 0 { &requests } else { &responses };
        let mut bytes = of[draw(of.len())].clone();
        for _ in 0..=draw(3) {
            let place = draw(bytes.len());
            match draw(3) {
                0 => bytes.truncate(place.max(1)),
                1 => bytes.insert(place, draw(256) as u8),
                _ => bytes[place] = draw(256) as u8,
            }
        }
        match Request::from_bytes(&bytes) {
            Ok((head, request)) => assert_eq!(request.to_bytes(head), bytes),
            Err(_) => refused += 1,
        }
        if let Ok((head, response)) = Response::from_bytes(&bytes) {
            assert_eq!(response.to_bytes(head), bytes);
        }
    }
    assert!(refused > 10_000, "{refused}");
}

#[test]
fn the_parts_of_a_transfer_are_recognized() {
    let ballot = Ballot { committed: true, term: 4, node: 1 };
    for level in [0, 2] {
        let position = at(4, 9);
        let part = Part { ballot, snapshot: 77, number: 5, position, level, rows: Vec::new(), end: None };
        assert_eq!(super::transfer_of(&Request::Rows(part).to_bytes(HEAD)), Some(77));
    }
    let heartbeat = Request::Append { ballot, before: None, committed: None, entries: Vec::new() };
    assert_eq!(super::transfer_of(&heartbeat.to_bytes(HEAD)), None);
}

#[test]
fn only_a_join_at_an_unwanted_address_is_refused() {
    let refusal = |request: Request| {
        let objection = |address: &str| (address == "d:1").then(|| "taken".to_owned());
        let bytes = super::refuse_join(2, &request.to_bytes(HEAD), objection)?;
        Some(Response::from_bytes(&bytes).expect("a response"))
    };
    let join = |address: &str| Request::Join { id: 1, address: address.into() };
    assert_eq!(
        refusal(join("d:1")),
        Some((Head { group: 0, to: 1, from: 2 }, Response::Refused("taken".into())))
    );
    assert_eq!((refusal(join("c:1")), refusal(Request::Identity)), (None, None));
}
