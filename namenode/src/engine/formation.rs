//! Decides whether a *listed* namenode, whose `join` setting contains its own address, creates the cluster.
//!
//! Only the first of the [`Roster`] may, and only if all namenodes were empty at the same moment. One round of
//! responses does not show that: between two of them, the cluster can spread to a namenode that has responded, and
//! vanish from one that has not. So each period of emptiness has a random id, and two consecutive rounds must return
//! the same ids. All those periods then include the moment between the rounds. A namenode ends its period before it
//! begins to join, so no join was in progress at that moment either.

use doldam_proto::id::ClusterId;
use doldam_runtime::planted::{Safeguard, is_off};

/// The random id of an uninterrupted period in which one process is empty.
pub(crate) type Period = [u8; 16];

/// What a listed namenode has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has no metadata, keys, join token or datanodes, and is not joining.
    Empty(Period),
    /// It is starting or joining, and may have any of those.
    Occupied,
    /// It runs this cluster, or is about to run it alone.
    Holds(ClusterId),
}

/// A listed namenode's description of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Report {
    /// The hash of its list.
    pub(crate) list: [u8; 32],
    pub(crate) position: u32,
    pub(crate) standing: Standing,
}

/// The addresses that all namenodes are given, and this namenode's position among them.
#[derive(Debug, Clone)]
pub(crate) struct Roster {
    addresses: Vec<String>,
    hash: [u8; 32],
    pub(crate) position: usize,
}

impl Roster {
    /// Returns `None` unless `list` has the address `own` and another one.
    pub(crate) fn new(list: impl IntoIterator<Item = String>, own: &str) -> Option<Self> {
        let mut addresses: Vec<String> = Vec::new();
        for address in list {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let position = addresses.iter().position(|address| address == own)?;
        let hash = *blake3::hash(addresses.join(",").as_bytes()).as_bytes();
        (addresses.len() > 1).then_some(Self { addresses, hash, position })
    }

    pub(crate) fn contains(&self, address: &str) -> bool {
        self.addresses.iter().any(|listed| listed == address)
    }

    /// Returns the other namenodes' addresses. A round of reports has this order.
    pub(crate) fn others(&self) -> Vec<String> {
        let mut others = self.addresses.clone();
        others.remove(self.position);
        others
    }

    pub(crate) fn report(&self, standing: Standing) -> Report {
        Report { list: self.hash, position: self.position as u32, standing }
    }

    pub(crate) fn is_shared_by(&self, report: Report) -> bool {
        report.list == self.hash
    }

    /// Returns the cluster of a namenode that has this list.
    pub(crate) fn cluster_in(&self, report: Report) -> Option<ClusterId> {
        match report.standing {
            Standing::Holds(cluster) => self.is_shared_by(report).then_some(cluster),
            Standing::Empty(_) | Standing::Occupied => None,
        }
    }
}

/// Why the first namenode does not create the cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("{0} does not respond; start it with the same --join, which must contain its address")]
    Unresponsive(String),
    #[error("the namenode at {0} has another --join; check its addresses, their order, and DNS")]
    OtherList(String),
    #[error("another listed namenode responds at {0}; check DNS and --advertise")]
    WrongNamenode(String),
    #[error("{0} has the metadata, a join token or the datanodes of an existing cluster")]
    NotEmpty(String),
    #[error("the other namenodes have yet to confirm that they are empty")]
    Unconfirmed,
}

/// The state of the first listed namenode while it is empty.
#[derive(Debug)]
pub(crate) struct Founder<'a> {
    roster: &'a Roster,
    /// The periods in the previous round, if all others were empty in it.
    previous: Vec<Period>,
}

impl<'a> Founder<'a> {
    /// Returns `None` for every namenode but the first.
    pub(crate) fn new(roster: &'a Roster) -> Option<Self> {
        (roster.position == 0).then(|| Self { roster, previous: Vec::new() })
    }

    /// Decides whether to create the cluster. `round` must have been requested after the previous call.
    pub(crate) fn judge(&mut self, round: &[Option<Report>]) -> Result<(), Obstacle> {
        let previous = std::mem::take(&mut self.previous);
        let mut periods = Vec::new();
        for (index, address) in self.roster.others().into_iter().enumerate() {
            let Some(report) = round[index] else { return Err(Obstacle::Unresponsive(address)) };
            if !self.roster.is_shared_by(report) {
                return Err(Obstacle::OtherList(address));
            }
            if report.position as usize != index + 1 {
                return Err(Obstacle::WrongNamenode(address));
            }
            let Standing::Empty(period) = report.standing else {
                return Err(Obstacle::NotEmpty(address));
            };
            periods.push(period);
        }
        if periods == previous || is_off(Safeguard::ConfirmEmptiness) {
            return Ok(());
        }
        self.previous = periods;
        Err(Obstacle::Unconfirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(list: &str, own: &str) -> Option<Roster> {
        Roster::new(list.split(' ').map(str::to_owned), own)
    }

    fn report(list: &str, own: &str, standing: Standing) -> Option<Report> {
        roster(list, own).map(|roster| roster.report(standing))
    }

    fn empty(own: &str, period: u8) -> Option<Report> {
        report("a b c", own, Standing::Empty([period; 16]))
    }

    #[test]
    fn only_the_first_of_several_namenodes_is_a_founder() {
        assert!(roster("a a", "a").is_none() && roster("b c", "a").is_none());
        assert!(Founder::new(&roster("a b c", "b").unwrap()).is_none());
        assert_eq!(roster("a b a c b", "b").unwrap().others(), ["a", "c"]);
    }

    #[test]
    fn a_cluster_is_created_only_after_two_equal_rounds() {
        let first = roster("a b c", "a").unwrap();
        let mut founder = Founder::new(&first).unwrap();
        assert_eq!(founder.judge(&[empty("b", 1), empty("c", 2)]), Err(Obstacle::Unconfirmed));
        assert_eq!(founder.judge(&[empty("b", 3), empty("c", 2)]), Err(Obstacle::Unconfirmed));
        assert_eq!(founder.judge(&[empty("b", 3), empty("c", 2)]), Ok(()));
    }

    #[test]
    fn one_doubtful_namenode_prevents_a_new_cluster() {
        let first = roster("a b c", "a").unwrap();
        let last = || "c".to_owned();
        for (response, obstacle) in [
            (None, Obstacle::Unresponsive(last())),
            (empty("b", 1), Obstacle::WrongNamenode(last())),
            (report("b a c", "c", Standing::Empty([2; 16])), Obstacle::OtherList(last())),
            (report("a b c", "c", Standing::Occupied), Obstacle::NotEmpty(last())),
        ] {
            let mut founder = Founder::new(&first).unwrap();
            for _ in 0..3 {
                assert_eq!(founder.judge(&[empty("b", 1), response]), Err(obstacle.clone()));
            }
        }
    }

    #[test]
    fn a_cluster_with_another_list_is_ignored() {
        let cluster = ClusterId([2; 16]);
        let found = |list: &str| {
            roster("a b c", "b")?.cluster_in(report(list, "c", Standing::Holds(cluster))?)
        };
        assert_eq!([found("a b c"), found("x y c")], [Some(cluster), None]);
    }
}
