//! Tests when read-ahead starts, and how far it goes.

use super::*;

const MIB: u64 = 1 << 20;

/// Reads `length` bytes of each MiB in `mebibytes`, and returns how many MiB the window has then fetched beyond them.
fn scan(window: &mut Window, mebibytes: Range<u64>, length: u64) -> u64 {
    let frame = Bytes::from(vec![0; MIB as usize]);
    let fill = |window: &mut Window| {
        while window.wants_more() {
            window.push(frame.clone());
        }
    };
    for index in mebibytes.clone() {
        let request = index * MIB..index * MIB + length;
        assert!(window.admit(&request));
        fill(window);
        assert_eq!(window.serve(&request), Lookup::Ready(vec![frame.slice(..length as usize)]));
        fill(window);
        assert!(window.held().end - window.held().start <= 22 * MIB);
    }
    window.held().end / MIB - mebibytes.end
}

#[test]
fn read_ahead_grows_while_it_is_used_and_shrinks_while_it_is_wasted() {
    let mut window = Window::new(0..1, 1000 * MIB);
    assert_eq!(scan(&mut window, 0..2, MIB), 2);
    assert_eq!(scan(&mut window, 2..40, MIB), 16);
    assert_eq!(scan(&mut window, 40..80, 4096), 0);
    assert!(!window.admit(&(0..4096)) && !window.admit(&(500 * MIB..501 * MIB)));
}

#[test]
fn scattered_repeated_and_backward_requests_start_no_read_ahead() {
    let mut detector = Detector::default();
    for index in (0..40).map(|it| 100 + 20 * it).chain([50; 5]).chain((0..30).rev()) {
        assert!(detector.note(&(index * MIB..(index + 1) * MIB), 1000 * MIB).is_none(), "{index}");
    }
    assert_eq!(detector.runs.len(), RUNS_MAX);
}
