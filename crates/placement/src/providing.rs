//! A wrapper of the metadata service that creates placement groups for the redundancy of new volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, Query, Reply, VolumeInfo};

use crate::Driver;

/// A metadata service at which a new volume has groups with its number of slots, so that it can be written at once.
pub struct Providing {
    service: Arc<dyn MetaService>,
    driver: Arc<Driver>,
}

impl Providing {
    /// Wraps `service`. `volumes` are the existing ones.
    pub async fn start(
        service: Arc<dyn MetaService>,
        driver: Arc<Driver>,
        volumes: &[VolumeInfo],
    ) -> Arc<Providing> {
        let widths: BTreeSet<u8> = volumes.iter().filter_map(|volume| volume.options.copies).collect();
        for copies in widths {
            provide(&driver, usize::from(copies)).await;
        }
        Arc::new(Providing { service, driver })
    }
}

async fn provide(driver: &Driver, copies: usize) {
    if let Err(error) = driver.provide(copies).await {
        tracing::warn!(copies, %error, "cannot create placement groups for this number of copies yet");
    }
}

async fn make(service: MetaFuture<Reply>, driver: Arc<Driver>, copies: usize) -> Result<Reply, CallError> {
    let reply = service.await?;
    if matches!(reply, Reply::Volume(_)) {
        provide(&driver, copies).await;
    }
    Ok(reply)
}

impl MetaService for Providing {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let copies = match envelope.command {
            Command::CreateWithOptions { ref options, .. } => {
                usize::from(options.copies.unwrap_or_else(|| self.driver.default_copies()))
            }
            Command::CreateVolume { .. } => usize::from(self.driver.default_copies()),
            _ => return self.service.call(envelope),
        };
        Box::pin(make(self.service.call(envelope), Arc::clone(&self.driver), copies))
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match envelope.command {
            Command::CreateWithOptions { .. } | Command::CreateVolume { .. } => self.call(envelope),
            _ => self.service.call_promised(envelope),
        }
    }

    fn read_only(&self) -> Option<String> {
        self.service.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.service.read(query)
    }
}
