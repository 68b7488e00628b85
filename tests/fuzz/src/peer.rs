//! The frames of the peer protocol.

use georepl_replicator::peer::fuzz;

/// Decodes a stream of frames as the listener and the client do.
pub fn peer_frames(bytes: &[u8]) {
    fuzz::decode(bytes);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frames = fuzz::samples();
    frames.iter().map(|frame| frame.to_vec()).chain([frames.concat()]).collect()
}
