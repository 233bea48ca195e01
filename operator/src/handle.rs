//! The handles by which resources refer to a volume, `v1.CLUSTER.VOLUME`, or to a snapshot, `s1.CLUSTER.VOLUME.NUMBER`.

use volume_api::{ErrorCode, Refusal};

/// The handle of a volume, or of its snapshot with this number.
pub fn format(cluster: &str, volume: u32, snapshot: Option<u64>) -> String {
    match snapshot {
        Some(number) => format!("s1.{cluster}.{volume}.{number}"),
        None => format!("v1.{cluster}.{volume}"),
    }
}

/// The volume and the snapshot number in a handle of this cluster.
pub fn parse(cluster: &str, handle: &str) -> Result<(u32, Option<u64>), Refusal> {
    let parts: Vec<&str> = handle.split('.').collect();
    let parsed = match parts[..] {
        ["v1", of, volume] => volume.parse().ok().map(|volume| (of, volume, None)),
        ["s1", of, volume, number] => {
            volume.parse().ok().zip(number.parse().ok()).map(|(volume, number)| (of, volume, Some(number)))
        }
        _ => None,
    };
    let why = match parsed {
        Some((of, volume, snapshot)) if of == cluster => return Ok((volume, snapshot)),
        Some(_) => format!("{handle} belongs to another cluster (this is {cluster})"),
        None => format!("invalid handle {handle:?}; use v1.CLUSTER.VOLUME or s1.CLUSTER.VOLUME.NUMBER"),
    };
    Err(Refusal::new(ErrorCode::Invalid, why))
}

#[cfg(test)]
mod tests {
    use super::{format, parse};

    #[test]
    fn only_handles_of_this_cluster_are_accepted() {
        for snapshot in [None, Some(3)] {
            assert_eq!(parse("c", &format("c", 7, snapshot)), Ok((7, snapshot)));
            let foreign = parse("c", &format("d", 7, snapshot)).expect_err("refused");
            assert!(foreign.why.contains("another cluster"), "{foreign}");
        }
        for bad in ["", "v1.c.7.3", "s1.c.7", "s1.c.7.x", "v1.c.4294967296"] {
            assert!(parse("c", bad).expect_err(bad).why.contains("invalid handle"), "{bad}");
        }
    }
}
