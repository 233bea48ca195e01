//! Corrupts valid requests of each kind. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` choose the seed and the number for each kind.

use std::collections::BTreeSet;

use gateway_fixture::Fixture;
use nfs4_state::{DeviceId, StateId};
use onc_rpc::xdr::Encoder;
use onc_rpc::xdr::fuzz::mutations;

use super::client::{Client, Ops, USER, call, expire_clients, start};
use super::pnfs::{register, write_args};
use crate::v4::DataServer;
use crate::v4::attrs::{Attribute as A, Bitmap};
use crate::v4::ops::Op;
use crate::v4::pnfs::{FLEX_FILES, Registry};
use crate::v4::server::COMPOUND;
use crate::v4::wire::{Put, TO_END};

const CURRENT: &StateId = &StateId::CURRENT;

fn changes(out: &mut Encoder) -> &mut Encoder {
    let values = Encoder::new().u64(9).u32(0o600).opaque(b"1000").bool(true).i64(5).u32(6).to_vec();
    out.put(&Bitmap::of(&[A::Size, A::Mode, A::Owner, A::TimeModifySet])).opaque(&values)
}

/// Requests that succeed. The last operation of each is the one to corrupt.
fn corpus(device: DeviceId, record: &[u8]) -> Vec<Ops> {
    let (volume, wanted) = (|| Ops::at("data"), Bitmap::of(&[A::Size, A::FileHandle, A::SpaceFree]));
    let file = |name| volume().create(name);
    let unlock =
        |ops: Ops| ops.lock(false).op(Op::LockU, |out| out.u32(2).u32(0).put(CURRENT).u64(0).u64(TO_END));
    let report =
        Encoder::new().length(1).u64(0).u64(1).put(CURRENT).length(1).put(&device).u32(5).u32(38).to_vec();
    vec![
        volume(),
        volume().exchange_id("third"),
        volume().create_session(record),
        volume().op(Op::TestStateId, |out| out.length(1).put(CURRENT)),
        volume().op(Op::Access, |out| out.u32(0x3f)),
        volume().op(Op::GetAttr, |out| out.put(&wanted)),
        volume().op(Op::NVerify, |out| out.put(&wanted).opaque(b"other")),
        volume().op(Op::ReadDir, |out| out.u64(0).u64(0).u32(0).u32(4096).put(&wanted)),
        volume().op(Op::Create, |out| out.u32(5).opaque(b"target").opaque(b"link").u32s(&[]).opaque(b"")),
        volume().op(Op::GetDeviceInfo, |out| out.put(&device).u32(FLEX_FILES).u32(4096).u32s(&[])),
        volume().bare(Op::SaveFh).op(Op::Rename, |out| out.opaque(b"link").opaque(b"link")),
        volume().named(Op::Remove, "link"),
        file("open"),
        file("attr").op(Op::SetAttr, |out| changes(out.put(CURRENT))),
        file("data").write(b"some data"),
        file("data").read(),
        file("data").op(Op::Commit, |out| out.u64(0).u32(0)),
        file("data").op(Op::OpenDowngrade, |out| out.put(CURRENT).u32(0).u32(1).u32(0)),
        file("data").op(Op::Close, |out| out.u32(0).put(CURRENT)),
        unlock(file("lock")),
        unlock(file("lock")).op(Op::FreeStateId, |out| out.put(CURRENT)),
        file("lock").op(Op::LockT, |out| out.u32(1).u64(5).u64(5).u64(0).opaque(b"tester")),
        file("lock").lock(false),
        file("layout").layout(true),
        file("layout").layout(true).op(Op::LayoutReturn, |out| {
            out.bool(false).u32(FLEX_FILES).u32(3).u32(1).u64(0).u64(TO_END).put(CURRENT).opaque(&report)
        }),
    ]
}

#[tokio::test]
async fn corrupt_requests_cause_no_panic_and_leave_no_state() {
    let (seed, cases) = (test_support::settings::seed(), test_support::settings::cases() as usize);
    println!("seed {seed}");
    let fixture = Fixture::new(&["data"]).await;
    let (server, data) = (start(fixture.gateway()).await, DataServer::new(fixture.gateway()));
    register(&data, &Registry(server.clone())).await.unwrap();
    let mut client = Client::mount(&server).await;

    for args in mutations(&write_args(&mut client, true, b"data").await, seed).take(cases) {
        for procedure in [6, 7, 21] {
            call(&*data, procedure, USER, &args).await.ok();
        }
    }
    let record = Ops::default().exchange_id("second").send(&server, USER, 0).await.unwrap();
    let corpus = corpus(DeviceId(server.gateway().boot()), &record);
    for (index, ops) in corpus.iter().enumerate() {
        assert_eq!(client.run(ops.clone()).await.err(), None, "request {index} is not valid");
    }
    let mut errors = BTreeSet::new();
    for (index, mut ops) in corpus.into_iter().enumerate() {
        let last = ops.0.pop().unwrap();
        for corrupt in mutations(&last, seed.wrapping_add(index as u64)).take(cases) {
            let outcome = client.run(Ops([ops.0.clone(), vec![corrupt]].concat())).await;
            errors.extend(outcome.err().map(|status| status.name()));
        }
    }
    assert!(errors.len() > 10, "the corruption reached few checks: {errors:?}");
    for message in mutations(&client.in_session(Ops::at("data")).encode(), seed).take(cases) {
        call(&*server, COMPOUND, USER, &message).await.ok();
    }

    expire_clients(&server).await;
    assert_eq!(server.state().counts().map(|(_, count)| count), [0; 7]);
    assert!(server.gateway().volumes()[0].held_locks().await.unwrap().is_empty());
}
