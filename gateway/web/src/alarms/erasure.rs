//! Alarms about degraded and misplaced stripes, and about conversions that cannot proceed.

use doldam_client::ErasureReport;

use super::{Alarm, Severity, be};

pub(super) fn all(report: &ErasureReport) -> Vec<Alarm> {
    let alarm =
        |severity, what, next_step: &str| Alarm { severity, what, next_step: next_step.to_owned() };
    let degraded = (report.degraded_stripes > 0).then(|| {
        let what = format!("{} degraded", be(report.degraded_stripes, "erasure-coded stripe"));
        let next_step =
            "lost blocks are rebuilt automatically; if this persists, run `doldam admin repair`";
        alarm(Severity::Notice, what, next_step)
    });
    let misplaced = (report.misplaced_stripes > 0).then(|| {
        let stripes = be(report.misplaced_stripes, "erasure-coded stripe");
        let what =
            format!("{stripes} misplaced, with too many blocks on one datanode, host or rack");
        let next_step =
            "blocks move apart as soon as datanodes allow it; `doldam fsck` shows what is shared";
        alarm(Severity::Warning, what, next_step)
    });
    let full = report.lacks_space.then(|| {
        let what = "files are not converted to or from erasure coding: that would fill the cluster";
        alarm(
            Severity::Warning,
            what.to_owned(),
            "free or add space, or set the former policy again; `doldam ec status` shows the files",
        )
    });
    let blocked = report.blocked.iter().filter_map(|policy| {
        let what =
            format!("files under {} are not converted: {}", policy.path, policy.obstacle.as_ref()?);
        Some(alarm(Severity::Warning, what, "`doldam ec list` shows the policies"))
    });
    let failed = report.last_failure.as_ref().map(|why| {
        let what = format!("a conversion to erasure coding failed: {why}");
        alarm(
            Severity::Warning,
            what,
            "the data stays replicated, and the conversion is tried again",
        )
    });
    degraded.into_iter().chain(misplaced).chain(full).chain(blocked).chain(failed).collect()
}
