//! Describes volumes to clients of release 0.2, which reject a volume with an option that they do not know.
//!
//! New volumes get `spread` and `node` without anybody asking for them. Those only say which disks are preferred, so an old client
//! may write without them. A locality or a device class is a user's demand: it stays in the answer, and the client refuses to mount.

use meta_client::protocol::Response;
use namespace::replication::ReplicationAnswer;
use namespace::{Answer, SnapshotAnswer, VolumeInfo};
use types::VolumeLocality;

/// Removes the placement options from the volumes in an encoded response, except from those with a locality or a device class.
pub(super) fn without_preferences(response: Vec<u8>) -> Vec<u8> {
    let Ok(Response::Answer(mut answer)) = Response::from_bytes(&response) else { return response };
    match &mut answer {
        Answer::Volume(volume) => remove_preferences(volume),
        Answer::Volumes(volumes) => volumes.iter_mut().for_each(remove_preferences),
        Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::State(_, members))) => {
            members.iter_mut().for_each(|member| remove_preferences(&mut member.volume));
        }
        _ => return response,
    }
    Response::Answer(answer).to_bytes()
}

fn remove_preferences(VolumeInfo { options, .. }: &mut VolumeInfo) {
    if options.locality() == VolumeLocality::None && options.classes().all(|class| class.is_none()) {
        *options = options.without_placement();
    }
}
