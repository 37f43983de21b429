//! Hides the one effect of the real clock on HTTP/2 connections.
//!
//! h2 remembers a stream that it has reset for one second of real time, and hyper's server cannot change that. A frame
//! that arrives for the stream is ignored until then, and answered with another `RST_STREAM` afterwards. The peer
//! ignores that answer, so the network drops it. Otherwise a run would depend on the speed of the machine.

use std::borrow::Cow;

const HEADER_BYTES: usize = 9;

/// Removes each `RST_STREAM` frame with the code `STREAM_CLOSED`, if `bytes` consists of whole HTTP/2 frames.
pub(super) fn without_late_resets(bytes: &[u8]) -> Cow<'_, [u8]> {
    let is_late = |frame: &[u8]| matches!(frame, [0, 0, 4, 3, 0, _, _, _, _, 0, 0, 0, 5]);
    let (mut frames, mut rest) = (Vec::new(), bytes);
    while let [high, middle, low, ..] = *rest {
        let length = HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
        let Some((frame, after)) = rest.split_at_checked(length) else { break };
        frames.push(frame);
        rest = after;
    }
    if !rest.is_empty() || !frames.iter().any(|frame| is_late(frame)) {
        return Cow::Borrowed(bytes);
    }
    frames.retain(|frame| !is_late(frame));
    Cow::Owned(frames.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resets_of_closed_streams_are_removed_and_only_from_whole_frames() {
        let reset = |code| [0, 0, 4, 3, 0, 0, 0, 0, 7, 0, 0, 0, code];
        let frames = [reset(8), reset(5), reset(0)].concat();
        assert_eq!(*without_late_resets(&frames), [reset(8), reset(0)].concat());
        assert_eq!(*without_late_resets(&frames[..30]), frames[..30]);
    }
}
