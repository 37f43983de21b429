//! Datanodes that are not expected back.
//!
//! A *written-off* datanode is still listed, but its absence does not pause repair. A *forgotten* one is dead and is no
//! longer listed. Neither loses data: a datanode that registers again keeps its id, and its replicas count again.

use doldam_proto::id::NodeId;

use super::{Cluster, Mode, Node, Transition, Uptime, count_visit};

impl Node {
    /// Returns whether the node should be online. Only such nodes count when deciding whether a mass outage pauses
    /// repair.
    pub fn is_expected(&self) -> bool {
        self.mode.is_in_service()
            && !self.written_off
            && !self.forgotten
            && self.replaced_by.is_none()
    }
}

impl Cluster {
    /// Stops expecting a datanode back, so that its absence does not pause repair. Its next heartbeat undoes this.
    pub fn write_off(&mut self, id: NodeId) {
        self.nodes.entry(id).and_modify(|node| node.written_off = true);
        self.summary.take();
    }

    /// Declares a datanode dead and removes it from [`nodes`](Self::nodes) until it registers again.
    pub fn forget(&mut self, now: Uptime, id: NodeId) -> Vec<Transition> {
        let mut transitions = Vec::new();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.forgotten = true;
            node.mode = Mode::InService;
            transitions.push(Transition::ModeChanged(id));
            node.die(now, &mut transitions);
        }
        self.summary.take();
        self.unify_racks();
        self.rebuild_index();
        transitions
    }

    /// Returns all datanodes that blocks may list, including the forgotten ones.
    pub fn with_forgotten(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().inspect(|_| count_visit())
    }

    /// Returns the datanodes that an administrator removed (forgot), in order of id.
    pub fn forgotten(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.forgotten)
    }
}
