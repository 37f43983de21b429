//! Decides whether a signal ends a program's wait.
//!
//! The kernel reports the first signal of any kind, and no later one. Few programs expect `EINTR` from a file, so a
//! timer or an exiting child must not fail a call during a failover. Only a signal that asks the program to stop does.

use std::time::Duration;

/// How long a call may continue after a signal. A healthy cluster completes most calls sooner, so a program that
/// handles SIGTERM can finish its file.
const GRACE: Duration = Duration::from_secs(2);
/// The bits of SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM. The kernel adds SIGKILL to most other fatal signals.
const STOP_SIGNALS: u64 = 0x4107;

/// Waits until the signalled `thread` has been asked to stop. If its signals are not visible, as from another PID
/// namespace, none counts, and the call ends at its timeout.
pub(super) async fn asked_to_stop(thread: u32) {
    loop {
        tokio::time::sleep(GRACE).await;
        let status = std::fs::read(format!("/proc/{thread}/status")).unwrap_or_default();
        if has_stop_signal(&String::from_utf8_lossy(&status)).unwrap_or(false) {
            return;
        }
    }
}

fn has_stop_signal(status: &str) -> Option<bool> {
    let mask = |name: &str| {
        let digits = status.lines().find_map(|line| line.strip_prefix(name))?;
        u64::from_str_radix(digits.trim(), 16).ok()
    };
    let pending = (mask("SigPnd:")? | mask("ShdPnd:")?) & !mask("SigBlk:")?;
    Some(pending & STOP_SIGNALS != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deliverable_stop_signal_ends_a_wait() {
        let stops = |own: u64, shared: u64, blocked: u64| {
            has_stop_signal(&format!(
                "SigPnd:\t{own:016x}\nShdPnd:\t{shared:016x}\nSigBlk:\t{blocked:016x}\n"
            ))
        };
        for signal in 1..=64 {
            let bit = 1_u64 << (signal - 1);
            let expected = Some([1, 2, 3, 9, 15].contains(&signal));
            assert_eq!(stops(bit, 0, 0), expected, "{signal}");
            assert_eq!(stops(0, bit, 0), expected, "{signal}");
            assert_eq!(stops(0, bit, bit), Some(false), "{signal}");
        }
        assert_eq!(has_stop_signal(""), None);
    }
}
