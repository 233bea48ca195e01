//! Checks that streams over a real device carry both directions and release everything. It counts the descriptors of its process,
//! and the suite `rdma::rpc` runs it over Soft-RoCE.

use std::time::Duration;

use rdma::{Listener, Offer, Stream, Window, connect, locked_bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn pair(window: Window) -> (Stream, Stream) {
    let listener = Listener::new(window, None).await.unwrap();
    let offer = listener.offer().clone();
    let accepted = tokio::spawn(listener.accept());
    let guessed = Offer { ticket: [0; 16], addresses: offer.addresses.clone() };
    let why = connect(&guessed, window).await.err().expect("a wrong ticket is rejected").to_string();
    assert!(why.contains("rejected"), "{why}");
    (connect(&offer, window).await.unwrap(), accepted.await.unwrap().unwrap())
}

fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

async fn until_released() {
    while locked_bytes() > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let mut open = Vec::new();
    for window in [Window::Small, Window::Large, Window::Small] {
        let (client, server) = pair(window).await;
        let mut tasks = Vec::new();
        for (seed, stream) in [(0, client), (1, server)] {
            // The halves are in different tasks, and the reader starts only after the peer has run out of credits.
            let (mut from, mut to) = tokio::io::split(stream);
            let writing = tokio::spawn(async move {
                to.write_all(&random::content(seed, 2_000_003)).await.unwrap();
                to
            });
            tasks.push(tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(300)).await;
                let mut read = vec![0; 2_000_003];
                from.read_exact(&mut read).await.unwrap();
                assert!(read == random::content(1 - seed, read.len()));
                from.unsplit(writing.await.unwrap())
            }));
        }
        let (mut client, mut server) = (tasks.remove(0).await.unwrap(), tasks.remove(0).await.unwrap());
        client.write_all(b"last").await.unwrap();
        client.shutdown().await.unwrap();
        let mut last = Vec::new();
        server.read_to_end(&mut last).await.unwrap_err();
        assert_eq!(last, b"last");
        drop((client, server));
        until_released().await;
        // The descriptors are closed just after the buffers.
        tokio::time::sleep(Duration::from_secs(1)).await;
        open.push(descriptors());
    }
    assert_eq!(open[0], open[2], "descriptors leak");
}
