//! Tracks which namenode is the leader, as far as this process knows. Performs no I/O.

use crate::address::namenode_address;

/// The configured namenodes, and the one to contact next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    addresses: Vec<String>,
    current: usize,
}

/// The error for an empty list of namenodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no namenode address specified")]
pub struct NoNamenode;

impl Leader {
    /// Creates a tracker that starts with the first of `addresses`. An address without a port gets the default port.
    ///
    /// # Errors
    /// Fails if `addresses` is empty.
    pub fn new(addresses: Vec<String>) -> Result<Self, NoNamenode> {
        let addresses: Vec<String> = addresses.iter().map(|text| namenode_address(text)).collect();
        if addresses.is_empty() { Err(NoNamenode) } else { Ok(Self { addresses, current: 0 }) }
    }

    /// Returns the `HOST:PORT` of the namenode to contact.
    pub fn current(&self) -> &str {
        &self.addresses[self.current]
    }

    /// Returns all configured addresses.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Moves to the next namenode because `asked` did not respond. Returns whether that is a different namenode.
    ///
    /// Does nothing if a concurrent request has already moved away from `asked`.
    pub fn handle_silence(&mut self, asked: &str) -> bool {
        if asked != self.current() {
            return true;
        }
        self.current = (self.current + 1) % self.addresses.len();
        self.addresses.len() > 1
    }

    /// Follows a redirect from `asked` to `leader`, which is empty if `asked` does not know the leader.
    ///
    /// Only a redirect to a configured address is followed. Returns whether there is another namenode to contact.
    pub fn handle_redirect(&mut self, asked: &str, leader: &str) -> bool {
        match self.addresses.iter().position(|address| address == leader) {
            Some(found) if leader != asked => {
                self.current = found;
                true
            }
            _ => self.handle_silence(asked),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Leader {
        Leader::new(["a:1", "b:1", "c:1"].map(str::to_owned).to_vec()).unwrap()
    }

    #[test]
    fn repeated_timeouts_of_one_namenode_cause_a_single_failover() {
        let mut leader = three();
        assert!(leader.handle_silence("a:1"));
        assert!(leader.handle_silence("a:1"));
        assert_eq!(leader.current(), "b:1");
        leader.handle_silence("b:1");
        leader.handle_silence("c:1");
        assert_eq!(leader.current(), "a:1");
    }

    #[test]
    fn a_redirect_is_followed_to_a_known_namenode_and_otherwise_just_moves_on() {
        let mut leader = three();
        assert!(leader.handle_redirect("a:1", "c:1"));
        assert_eq!(leader.current(), "c:1");
        assert!(leader.handle_redirect("c:1", "evil:1"));
        assert_eq!(leader.current(), "a:1");
        assert!(leader.handle_redirect("a:1", ""));
        assert_eq!(leader.current(), "b:1");
    }

    #[test]
    fn a_single_namenode_has_no_other() {
        let mut leader = Leader::new(vec!["a".to_owned()]).unwrap();
        assert!(!leader.handle_silence("a:8020"));
        assert_eq!(leader.current(), "a:8020");
        assert_eq!(Leader::new(Vec::new()), Err(NoNamenode));
    }
}
