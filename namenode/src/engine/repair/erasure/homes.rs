//! Judges where the members of a stripe are: whether they obey its rules, and which of them should move.

use doldam_proto::erasure::Scheme;
use doldam_proto::id::NodeId;
use doldam_proto::wire::StripeState;

use super::assess::replicas;
use crate::engine::cluster::Cluster;
use crate::engine::namespace::view::{Member, Stripe};
use crate::engine::placement::stripe::crowding::{Arrangement, Crowding, Gauge, Spot};
use crate::engine::placement::stripe::{Homes, Rule, Spread, stays};

/// Whether a stripe may be sealed with its only replica of a member on `node`.
pub(super) fn may_be_home(cluster: &Cluster, node: NodeId) -> bool {
    stays(cluster, node) && cluster.mode(node).is_in_service()
}

/// Returns the rule under which a stripe of `width` members is sealed.
pub(super) fn rule_to_seal(
    cluster: &Cluster,
    scheme: Scheme,
    width: usize,
    is_strict: bool,
) -> Rule<'_> {
    if is_strict {
        Rule::strict(cluster, scheme)
    } else {
        Rule::best(cluster, scheme, width, &cluster.summary().takers)
    }
}

/// Returns the homes among these `replicas` for a stripe that is not sealed.
pub(super) fn homes_to_seal<'a>(
    cluster: &'a Cluster,
    stripe: &Stripe,
    replicas: &[Vec<NodeId>],
) -> Homes<'a> {
    rule_to_seal(cluster, stripe.scheme, stripe.members.len(), stripe.is_strict).arrange(replicas)
}

/// Returns how far apart a sealed stripe should be. If its policy waives the rules, that is as far as the topology
/// allows.
pub(super) fn promised(cluster: &Cluster, stripe: &Stripe) -> Spread {
    if stripe.is_strict {
        return Rule::strict(cluster, stripe.scheme).spread();
    }
    Rule::best(cluster, stripe.scheme, stripe.members.len(), &cluster.summary().known).spread()
}

/// Returns which datanode, host or rack has too many members of a sealed stripe, or `None` if none has. Members that
/// are lost do not count.
pub fn misplacement(cluster: &Cluster, stripe: &Stripe) -> Option<String> {
    if stripe.state != StripeState::Sealed {
        return None;
    }
    let counted = |member: &Member| {
        let online = |it: &&NodeId| !cluster.standing(**it).is_lost();
        let present = |it: &&NodeId| cluster.standing(**it).is_present();
        let nodes: Vec<NodeId> = member.good.iter().filter(online).copied().collect();
        if nodes.is_empty() { member.good.iter().filter(present).copied().collect() } else { nodes }
    };
    let replicas: Vec<Vec<NodeId>> = stripe.members.iter().map(counted).collect();
    let Arrangement { homes, crowding } = Gauge::strict(cluster, stripe.scheme).arrange(&replicas);
    let spread = (crowding != Crowding::default()).then(|| promised(cluster, stripe));
    let spread = spread.filter(|spread| !crowding.obeys(*spread))?;
    let homes: Vec<Spot<'_>> = homes.into_iter().flatten().collect();
    let fullest = |is_shared: fn(&Spot<'_>, &Spot<'_>) -> bool| {
        let count = |home| homes.iter().filter(|other| is_shared(home, other)).count();
        homes.iter().map(|home| (count(home), *home)).max()
    };
    Some(if crowding.rack > 0 && spread == Spread::Racks {
        let (count, (_, at)) = fullest(|one, other| one.1.rack == other.1.rack)?;
        format!(
            "{count} of its blocks are in rack {}, so it does not survive the loss of that rack",
            at.rack
        )
    } else if crowding.node > 0 {
        let (count, (node, _)) = fullest(|one, other| one.0 == other.0)?;
        format!("{count} of its blocks share the datanode {}", cluster.node(node)?.identity.label())
    } else {
        let (count, (_, at)) = fullest(|one, other| one.1 == other.1)?;
        format!("{count} of its blocks share the host {}", at.host)
    })
}

/// Returns the positions of the members that are to be copied to a better home next.
pub(crate) fn moving(cluster: &Cluster, stripe: &Stripe) -> Vec<usize> {
    match stripe.state {
        StripeState::Sealed => Placement::of(cluster, stripe).mover().into_iter().collect(),
        StripeState::Encoded => {
            let homes = homes_to_seal(
                cluster,
                stripe,
                &replicas(stripe, |node| may_be_home(cluster, node)),
            );
            (0..stripe.members.len()).filter(|at| homes.nodes[*at].is_none()).collect()
        }
        StripeState::Encoding | StripeState::Dissolving => Vec::new(),
    }
}

/// The replicas that stay of a stripe whose parity protects it, and the best choice among them.
pub(super) struct Placement<'a> {
    cluster: &'a Cluster,
    gauge: Gauge<'a>,
    staying: Vec<Vec<NodeId>>,
    best: Arrangement<'a>,
}

impl<'a> Placement<'a> {
    pub(super) fn of(cluster: &'a Cluster, stripe: &Stripe) -> Self {
        let staying = replicas(stripe, |node| stays(cluster, node));
        let mut gauge = Gauge::strict(cluster, stripe.scheme);
        let mut best = gauge.arrange(&staying);
        if best.crowding != Crowding::default() {
            gauge = Gauge::for_repair(cluster, stripe.scheme, staying.len());
            best = gauge.arrange(&staying);
        }
        Self { cluster, gauge, staying, best }
    }

    /// Whether a datanode that accepts blocks would be a less crowded home for the member at `position`.
    pub(super) fn can_improve(&self, position: usize) -> bool {
        let home = self.best.homes[position].filter(|_| self.best.crowding != Crowding::default());
        let Some(home) = home else { return false };
        let others = self.best.others(position);
        let now = self.gauge.added(home, &others);
        let mut takers = self.cluster.takers().map(|it| (it.identity.id, it.identity.location()));
        now != Crowding::default()
            && takers.any(|spot| self.gauge.added(spot, &others).is_below(now))
    }

    /// Returns the position of the member that moves next. One moves at a time, and none while another is lost.
    pub(super) fn mover(&self) -> Option<usize> {
        if self.staying.iter().any(Vec::is_empty) {
            return None;
        }
        (0..self.staying.len()).rev().find(|at| {
            matches!(self.staying[*at][..], [only] if self.cluster.standing(only).is_live())
                && self.can_improve(*at)
        })
    }

    /// Returns the replicas of the member at `position` without which the stripe is no more crowded.
    pub(super) fn dispensable(&self, position: usize) -> Vec<NodeId> {
        let own = &self.staying[position];
        let is_dispensable = |node: &NodeId| {
            let mut staying = self.staying.clone();
            staying[position].retain(|other| other != node);
            self.gauge.arrange(&staying).crowding <= self.best.crowding
        };
        own.iter().copied().filter(|node| own.len() > 1 && is_dispensable(node)).collect()
    }
}
