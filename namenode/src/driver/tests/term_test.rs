//! Tests how a group's leader gathers calls for a round of heartbeats.

use futures::FutureExt;

use super::*;
use crate::driver::writer::LINGER_MAX;
use crate::driver::{Term, TermParts};

fn read(term: &Term, count: usize) {
    for _ in 0..count {
        assert!(term.driver().confirm(term.driver().ticket()).now_or_never().is_none());
    }
}

/// Returns whether a round starts at `now`, and confirms it.
fn has_round(term: &mut Term, now: Duration) -> bool {
    let has_gathered = term.has_gathered(now, true);
    if has_gathered {
        term.confirmed(term.next_round().unwrap());
    }
    has_gathered
}

#[tokio::test]
async fn a_round_waits_for_half_of_the_active_readers_but_not_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let lone = start(dir.path()).await;
    let shared = &lone.driver.shared;
    let mut term = Term::begin(TermParts {
        cluster: shared.cluster,
        seams: shared.seams.clone(),
        store: Arc::clone(&shared.store),
        journal: Arc::clone(&shared.journal),
        tasks: shared.tasks.clone(),
        metrics: Arc::clone(&shared.metrics),
        proposals_max: 1,
        wakeup: Arc::default(),
        store_damaged: Arc::default(),
    });
    let mut now = Duration::ZERO;
    assert!(!has_round(&mut term, now));
    for readers in [1; 300].into_iter().chain([8]) {
        read(&term, readers);
        assert!(has_round(&mut term, now), "a lone reader never waits");
    }
    read(&term, 8);
    assert!(!has_round(&mut term, now), "the leader tests for more readers");
    assert_eq!(term.lingers_until(), Some(LINGER_MAX));
    now += LINGER_MAX;
    assert!(has_round(&mut term, now));

    read(&term, 3);
    assert!(!has_round(&mut term, now));
    read(&term, 1);
    assert!(has_round(&mut term, now));

    read(&term, 1);
    assert!(has_round(&mut term, now + LINGER_MAX));
    drop(term);
    lone.stop().await;
}
