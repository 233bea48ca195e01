//! One node keeps emptying a file and appending to it, while the others read it. It never has a hole, so no read may return a zero.

use std::time::Duration;

use anyhow::anyhow;
use namespace::{NewKind, SetAttr};
use tokio::time::sleep;

use super::{Application, CELL, Stop};

/// The file's name in the root.
const NAME: &str = "rewritten";

/// The node that writes.
const WRITER: u64 = 1;

impl Application<'_> {
    pub(super) async fn rewrite_or_read(&self) -> Result<(), Stop> {
        if self.mount.number == WRITER { self.rewrite().await } else { self.read_rewritten().await }
    }

    async fn rewrite(&self) -> Result<(), Stop> {
        let root = &self.mount.kernel.root;
        let file = match self.open_path(root, NAME, false).await {
            Err(Stop::Refused) => self.create(root, NAME, NewKind::File).await?.ok_or(Stop::Refused)?,
            opened => opened?,
        };
        let rewritten = async {
            for _ in (0..8).take_while(|_| !self.world.is_ending()) {
                let set = SetAttr { size: Some(0), ..SetAttr::default() };
                self.call("truncate", &[], self.thread.set_attr(&file.inode, set)).await.1?;
                for _ in 0..self.dice.below(4) {
                    let data = vec![1; ((1 + self.dice.below(5)) * CELL) as usize];
                    self.call("append", &[], self.thread.write(&file, None, data)).await.1?;
                }
                sleep(self.dice.millis(self.dice.pick(&[5, 300]))).await;
            }
            Ok(())
        };
        let rewritten = rewritten.await;
        self.close(file).await.and(rewritten)
    }

    async fn read_rewritten(&self) -> Result<(), Stop> {
        let file = self.open(self.lookup(&self.mount.kernel.root, NAME).await?, true, false).await?;
        let read = async {
            for _ in (0..30).take_while(|_| !self.world.is_ending()) {
                let (call, bytes) = self.call("read beside truncations", &[], self.thread.read(&file)).await;
                // An engine that cannot see the reader cannot check the kernel's size.
                if bytes?.contains(&0) && self.mount.kernel.shows_threads {
                    let call = self.world.history.lock().describe(call);
                    return Err(anyhow!("{call} returned zeros that nobody wrote").into());
                }
                sleep(Duration::from_millis(1) + self.dice.millis(100)).await;
            }
            Ok(())
        };
        let read = read.await;
        self.close(file).await.and(read)
    }
}
