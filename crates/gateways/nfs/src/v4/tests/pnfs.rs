use std::time::Duration;

use gateway::{Caller, Ino, SetAttr, Stability};
use gateway_fixture::Fixture;
use onc_rpc::Rejection;
use onc_rpc::xdr::{Decoder, Encoder};

use super::client::{Client, Ops, call, expire_clients, start};
use crate::Status;
use crate::v4::DataServer;
use crate::v4::pnfs::{Registry, flex_files, heartbeat};
use crate::v4::wire::Put;

const HANDLE_LEN: usize = 60;

/// Sends the two heartbeats that make a data server usable. Its term outlasts the test.
pub(super) async fn register(data: &DataServer, registry: &Registry) -> Result<(), Rejection> {
    for nonce in 0..2 {
        let request =
            heartbeat::request(&data.key, nonce, &data.fence().heartbeat(([127, 0, 0, 1], 1).into()));
        let reply = call(registry, heartbeat::HEARTBEAT, 0, &request.to_vec()).await?;
        assert_eq!(heartbeat::roster(&data.key, nonce + 1, &reply), None);
        let roster = heartbeat::roster(&data.key, nonce, &reply).unwrap();
        data.fence().renew(roster, Duration::from_secs(3600), Duration::ZERO);
    }
    Ok(())
}

/// The arguments of a WRITE with a new layout of the file.
pub(super) async fn write_args(client: &mut Client, may_write: bool, data: &[u8]) -> Vec<u8> {
    let reply = client.run(Ops::at("data").create("file").layout(may_write)).await.unwrap();
    let handle = reply.windows(HANDLE_LEN).find(|bytes| bytes.starts_with(b"HFD\x01")).unwrap();
    Encoder::new().opaque(handle).u64(0).length(data.len()).put(&Stability::Durable).opaque(data).to_vec()
}

async fn write(data: &DataServer, args: &[u8]) -> Status {
    Status(Decoder::new(&call(data, 7, 0, args).await.unwrap()).u32().unwrap())
}

#[tokio::test]
async fn a_data_server_writes_only_with_a_valid_layout() {
    let fixture = Fixture::new(&["data"]).await;
    let (server, data) = (start(fixture.gateway()).await, DataServer::new(fixture.other().await));
    let (registry, mut client) = (Registry(server.clone()), Client::mount(&server).await);
    register(&data, &registry).await.unwrap();
    assert_eq!(write(&data, &write_args(&mut client, true, b"good").await).await, Status::OK);

    let mut read_only = write_args(&mut client, false, b"evil").await;
    assert_eq!(write(&data, &read_only).await, Status::ACCES);
    read_only[HANDLE_LEN - 13] = 1;
    assert_eq!(write(&data, &read_only).await, Status::BADHANDLE);

    let volume = &server.gateway().volumes()[0];
    let ino = volume.lookup(&Caller::ROOT, Ino::ROOT, b"file").await.unwrap().ino;
    let chmod = async |mode| {
        volume.setattr(&Caller::ROOT, ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await
    };
    let late = write_args(&mut client, true, b"late").await;
    chmod(0o4777).await.unwrap();
    assert_eq!(write(&data, &late).await, Status::ACCES);
    chmod(0o777).await.unwrap();

    expire_clients(&server).await;
    register(&data, &registry).await.unwrap();
    assert_eq!(write(&data, &late).await, Status::ACCES);
    assert_eq!(volume.read(&Caller::ROOT, ino, 0, 4).await.unwrap().bytes, b"good");
}

#[tokio::test]
async fn a_data_server_writes_to_a_removed_file_that_is_open() {
    let fixture = Fixture::new(&["data"]).await;
    let (server, data) = (start(fixture.gateway()).await, DataServer::new(fixture.other().await));
    let (registry, mut client) = (Registry(server.clone()), Client::mount(&server).await);
    register(&data, &registry).await.unwrap();
    let args = write_args(&mut client, true, b"kept").await;
    server.gateway().volumes()[0].unlink(&Caller::ROOT, Ino::ROOT, b"file").await.unwrap();
    assert_eq!(write(&data, &args).await, Status::OK);
}

#[tokio::test]
async fn a_data_server_with_other_volumes_cannot_register() {
    let (ours, theirs) = (Fixture::new(&["data"]).await, Fixture::new(&["data", "more"]).await);
    let registry = Registry(start(ours.gateway()).await);
    assert_eq!(register(&DataServer::new(theirs.gateway()), &registry).await, Err(Rejection::BadCredentials));
}

#[test]
fn an_ipv6_data_server_has_a_universal_address() {
    let expected = Encoder::new().length(1).opaque(b"tcp6").opaque(b"::1.8.2").to_vec();
    assert!(flex_files::device_address("[::1]:2050".parse().unwrap()).starts_with(&expected));
}
