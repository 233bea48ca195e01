//! DNS resolution of the addresses of other processes, repeated so that changes are followed.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

/// How often a name is resolved while it is in use.
const LOOKUP: Duration = Duration::from_secs(2);

/// Resolves `HOST:PORT` names to addresses, in order and without duplicates, and keeps them current. Needs a tokio
/// runtime.
pub fn places(names: Vec<String>) -> watch::Receiver<Vec<SocketAddr>> {
    let known: Option<Vec<SocketAddr>> = names.iter().map(|name| name.parse().ok()).collect();
    let has_names = known.is_none();
    let (tell, found) = watch::channel(known.unwrap_or_default());
    if has_names {
        tokio::spawn(look_up(names, tell));
    }
    found
}

/// Like [`places`], for a list of names that changes.
pub fn changing_places(mut names: watch::Receiver<Vec<String>>) -> watch::Receiver<Vec<SocketAddr>> {
    let mut current = places(names.borrow_and_update().clone());
    let (tell, found) = watch::channel(current.borrow().clone());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Ok(()) = names.changed() => current = places(names.borrow_and_update().clone()),
                Ok(()) = current.changed() => {}
                () = tell.closed() => return,
            }
            let all = current.borrow_and_update().clone();
            if !all.is_empty() {
                tell.send_replace(all);
            }
        }
    });
    found
}

async fn look_up(names: Vec<String>, tell: watch::Sender<Vec<SocketAddr>>) {
    let mut was_found = true;
    while !tell.is_closed() {
        let (mut all, mut missing) = (Vec::new(), None);
        for name in &names {
            match tokio::net::lookup_host(name).await {
                Ok(found) => all.extend(found),
                Err(error) => missing = Some((name, error)),
            }
        }
        if let Some((name, error)) = missing.filter(|_| was_found) {
            // Logged once: it is resolved again until that succeeds.
            tracing::warn!(name, %error, "cannot resolve an address; retrying");
        }
        was_found = !all.is_empty();
        let mut known = std::collections::BTreeSet::new();
        all.retain(|one| known.insert(*one));
        // After a failure the last addresses may still be right.
        tell.send_if_modified(|now| {
            !all.is_empty() && *now != all && {
                *now = all;
                true
            }
        });
        tokio::time::sleep(LOOKUP).await;
    }
}
