//! Applies `spec.scrub`. Settings that it omits are left to `holdfast scrub`.

use k8s_api::Scrub;
use status::admin::{AdminAnswer, AdminRequest};
use status::scrub::{ScrubIntensity, ScrubPhase, ScrubRequest, ScrubWindow};

use crate::cluster::status::Blocked;
use crate::metadata_client::MetadataClient;

/// The leader's settings.
#[derive(Clone, Copy, Default)]
struct Current {
    period_days: u16,
    window: ScrubWindow,
    intensity: ScrubIntensity,
    is_paused: bool,
}

/// Changes the settings that differ from the spec. Returns a problem if that fails.
pub async fn sync(wanted: &Scrub, service: &MetadataClient) -> Option<Blocked> {
    if *wanted == Scrub::default() {
        return None;
    }
    let why = apply(wanted, service).await.err()?;
    Some(Blocked {
        reason: "ScrubRefused",
        message: format!("cannot apply spec.scrub: {why}"),
        next: "resolve the problem in the message; the operator keeps trying".to_owned(),
    })
}

async fn apply(wanted: &Scrub, service: &MetadataClient) -> Result<(), String> {
    let shown = service.admin(AdminRequest::Scrub(ScrubRequest::Show)).await;
    let AdminAnswer::Scrub(status) = shown.map_err(|error| error.to_string())? else {
        return Err("the metadata service sent a reply of an unexpected type".to_owned());
    };
    let current = Current {
        period_days: status.period_days,
        window: status.window,
        intensity: status.intensity,
        is_paused: status.state == ScrubPhase::Paused,
    };
    for request in requests(wanted, current)? {
        service.admin(AdminRequest::Scrub(request)).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn requests(wanted: &Scrub, current: Current) -> Result<Vec<ScrubRequest>, String> {
    let period =
        wanted.period_days.map(u16::try_from).transpose().map_err(|why| format!("periodDays: {why}"))?;
    let window = wanted.window.as_deref().map(str::parse::<ScrubWindow>).transpose();
    let intensity = wanted.intensity.as_deref().map(str::parse::<ScrubIntensity>).transpose();
    let period_days = period.filter(|days| *days != current.period_days);
    let window = window.map_err(|why| format!("window: {why}"))?.filter(|one| *one != current.window);
    let intensity =
        intensity.map_err(|why| format!("intensity: {why}"))?.filter(|one| *one != current.intensity);
    let mut requests = Vec::new();
    if period_days.is_some() || window.is_some() || intensity.is_some() {
        requests.push(ScrubRequest::Set { period_days, window, intensity });
    }
    if let Some(pause) = wanted.paused.filter(|pause| *pause != current.is_paused) {
        requests.push(if pause { ScrubRequest::Pause } else { ScrubRequest::Resume });
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use k8s_api::Scrub;
    use status::scrub::ScrubRequest;

    use super::{Current, requests};

    #[test]
    fn only_settings_that_are_given_and_differ_are_sent() {
        let current = Current { period_days: 7, is_paused: true, ..Current::default() };
        let same = Scrub { period_days: Some(7), intensity: Some("normal".into()), ..Scrub::default() };
        assert_eq!(requests(&same, current), Ok(Vec::new()));
        let other = Scrub { window: Some("22:00-06:00".into()), paused: Some(false), ..same.clone() };
        let set =
            ScrubRequest::Set { period_days: None, window: "22:00-06:00".parse().ok(), intensity: None };
        assert_eq!(requests(&other, current), Ok(vec![set, ScrubRequest::Resume]));
        let invalid = Scrub { window: Some("29:00-06:00".into()), ..same };
        assert!(requests(&invalid, current).expect_err("no time of day").starts_with("window: "));
    }
}
