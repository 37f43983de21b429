//! `admin remove-member`: removes a namenode from its group.

use std::fmt;

use doldam_client::RemovedMember;
use serde::Serialize;

use super::members::explain;
use crate::args::parse_namenode;
use crate::error::CommandResult;
use crate::exit_code::ExitCode;
use crate::output::size::counted;
use crate::session::Session;

/// The fewest voters that keep a quorum when one of them fails.
const TOLERANT_VOTERS_MIN: u32 = 3;

/// Permanently remove a namenode from the group.
///
/// The member exits if it is running. To add it again, empty its directory and start it with --join. A leader hands
/// over before it is removed. The removal is refused if the remaining members that are reachable would have no quorum.
/// Requires a superuser.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin remove-member 10.0.0.3:8020")]
pub(crate) struct RemoveMemberArgs {
    /// The member to remove, as listed by `doldam admin members`.
    #[arg(value_name = "HOST:PORT", value_parser = parse_namenode)]
    member: String,
}

/// A namenode that was removed from the group. `--json` prints the fields of [`RemovedMember`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct RemovedMemberRecord(RemovedMember);

impl fmt::Display for RemovedMemberRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remaining = counted(u64::from(self.0.voters), "voter remains", "voters remain");
        write!(formatter, "removed {}; {remaining}", self.0.address)
    }
}

/// Runs `admin remove-member`.
///
/// # Errors
/// Fails if there is no leader, the removal is refused, or the user is not a superuser.
pub(crate) async fn run(session: &mut Session, args: RemoveMemberArgs) -> CommandResult {
    let client = session.connect().await?;
    let removed = client.remove_member(&args.member).await;
    let removed = removed.map_err(|error| explain("remove", &args.member, error))?;
    let voters = removed.voters;
    session.output.record(&RemovedMemberRecord(removed))?;
    session.output.flush()?;
    if voters < TOLERANT_VOTERS_MIN {
        session.messages.warn(&format!(
            "with {}, the group tolerates no failure; add members with `doldam namenode --join` until it has three",
            counted(u64::from(voters), "voter", "voters")
        ));
    }
    Ok(ExitCode::Done)
}
