//! Runs the other tests over a real RDMA device, if `HOLDFAST_TEST_RDMA` is set. The suite `rdma::rpc` does that.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::{Cluster, WARM_UP, message, soon};
use crate::{Limits, Link, RetryPolicy, Transport};

fn is_required() -> bool {
    std::env::var_os("HOLDFAST_TEST_RDMA").is_some()
}

/// The policy of a call that must succeed at the first attempt. Over RDMA, [`ReadyLink`] checks that instead.
pub(super) fn plain() -> RetryPolicy {
    if is_required() { RetryPolicy::UntilAnswered } else { RetryPolicy::Once }
}

/// Calls until both connections of the link use RDMA.
pub(super) async fn warm_up(link: &Link) {
    let received = || link.state().traffic[Transport::Rdma as usize].received;
    for call in [Link::call, Link::fetch] {
        let before = received();
        let calling = async {
            while received() == before {
                call(link, message(WARM_UP, b"?"), RetryPolicy::UntilAnswered).await.unwrap();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let is_late = tokio::time::timeout(super::PATIENCE, calling).await.is_err();
        assert!(!is_late, "no RDMA: {:?}", link.state());
    }
}

/// A link that checks, when it is dropped, that RDMA carried all of the test's calls.
pub(super) struct ReadyLink {
    link: Arc<Link>,
    /// The state after the warm-up.
    before: Option<crate::LinkState>,
}

impl Cluster {
    /// Like [`Cluster::link`], but waits for RDMA if that is required.
    pub(super) async fn ready_link(&self, address: SocketAddr, limits: Limits) -> ReadyLink {
        let link = self.link(address, limits);
        if is_required() {
            soon(warm_up(&link)).await;
        }
        ReadyLink { before: is_required().then(|| link.state()), link }
    }
}

impl Deref for ReadyLink {
    type Target = Link;

    fn deref(&self) -> &Link {
        &self.link
    }
}

impl Drop for ReadyLink {
    fn drop(&mut self) {
        if let Some(before) = self.before.as_ref().filter(|_| !std::thread::panicking()) {
            let (now, tcp) = (self.link.state(), Transport::Tcp as usize);
            assert_eq!((now.transport, &now.fallback), (Some(Transport::Rdma), &None));
            assert_eq!(now.traffic[tcp], before.traffic[tcp], "TCP carried calls");
        }
    }
}
