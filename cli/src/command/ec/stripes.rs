//! Formats stripes for `fsck` and `explain`.

use std::fmt;

use doldam_client::{NodeAddress, NodeState, StripeReport, StripeState};

use crate::output::size::counted;

/// Displays a stripe and, on the following lines, the locations of its blocks.
pub(crate) struct StripeLines<'a>(pub(crate) &'a StripeReport);

impl fmt::Display for StripeLines<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StripeReport { id, scheme, state, margin, members, misplacement, split_blocks, .. } =
            self.0;
        let state = match (state, margin) {
            (StripeState::Encoding | StripeState::Encoded, _) => "being converted".to_owned(),
            (_, None) => "too few live blocks to rebuild the others".to_owned(),
            (StripeState::Dissolving, _) => "being converted back".to_owned(),
            (_, Some(0)) => "survives no further failure".to_owned(),
            (_, Some(margin)) => {
                format!("survives {}", counted((*margin).into(), "more failure", "more failures"))
            }
        };
        write!(formatter, "stripe {id} ({scheme}): {state}")?;
        if let Some(misplacement) = misplacement {
            write!(formatter, "; misplaced: {misplacement}")?;
        }
        for member in members {
            let name = match member.index {
                None => "parity".to_owned(),
                Some(index) if split_blocks.is_empty() => format!("block {index}"),
                Some(index) => format!("piece starting in block {index}"),
            };
            let nodes: Vec<String> = member.replicas.iter().map(location).collect();
            let nodes =
                if nodes.is_empty() { "no good replica".to_owned() } else { nodes.join(", ") };
            write!(formatter, "\n    {name} (id {}): {nodes}", member.id)?;
        }
        Ok(())
    }
}

/// Returns a datanode's address, with its state unless it is live.
pub(crate) fn location(node: &NodeAddress) -> String {
    match node.state {
        NodeState::Live => node.address.clone(),
        NodeState::Suspect => format!("{} (suspect)", node.address),
        NodeState::Dead => format!("{} (dead)", node.address),
    }
}
