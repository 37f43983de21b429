//! Decides from its name whether a datanode stays when its set is scaled.
//!
//! A *set* consists of the datanodes named `SET-0`, `SET-1` and so on, like the pods of a Kubernetes stateful set.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::FsError;
use doldam_proto::node::check_host;
use doldam_proto::wire::ScaleNodesRequest;

/// The maximum number of sets in one request.
const SETS_MAX: usize = 1024;

/// What scaling means for a datanode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Its number is below its set's count.
    Stays,
    /// Its number is beyond the count, or its set was removed.
    Leaves,
    /// It belongs to none of the sets.
    Unaffected,
}

/// The wanted number of datanodes in each set.
#[derive(Debug)]
pub struct Counts<'a> {
    sets: BTreeMap<&'a str, u32>,
    prefix: &'a str,
}

impl<'a> Counts<'a> {
    /// Reads the counts of `request`.
    ///
    /// # Errors
    /// Fails if there are no or too many sets, or a name is invalid, is repeated or lacks the prefix.
    pub fn new(request: &'a ScaleNodesRequest) -> Result<Self, FsError> {
        if request.sets.is_empty() && request.prefix.is_empty() {
            return Err(refuse("neither a set nor a prefix is given".to_owned()));
        }
        if request.sets.len() > SETS_MAX {
            return Err(refuse(format!("at most {SETS_MAX} are allowed")));
        }
        let mut sets = BTreeMap::new();
        for set in &request.sets {
            let name = set.name.as_str();
            check_host(name).map_err(|why| refuse(format!("invalid name: {why}")))?;
            if name.ends_with('-') {
                return Err(refuse(format!("write {name} without the final `-`")));
            }
            if !format!("{name}-").starts_with(&request.prefix) {
                return Err(refuse(format!("{name} does not start with the prefix")));
            }
            if sets.insert(name, set.count).is_some() {
                return Err(refuse(format!("{name} is listed twice")));
            }
        }
        Ok(Self { sets, prefix: &request.prefix })
    }

    /// Compares the request with the `names` of all datanodes, so that a typing error does not pass for success.
    ///
    /// # Errors
    /// Fails if the prefix matches no datanode. Without a prefix, fails if one of the sets matches none. With one, an
    /// unknown set is a new one: were it mistyped, the intended set would leave, and so be safe to stop.
    pub fn check_known(&self, names: &[&str]) -> Result<(), FsError> {
        if self.prefix.is_empty() {
            let known: BTreeSet<&str> =
                names.iter().copied().filter_map(split).map(|(set, _)| set).collect();
            if let Some(set) = self.sets.keys().find(|set| !known.contains(**set)) {
                return Err(refuse(format!("no datanode is named {set}-NUMBER")));
            }
        } else if names.iter().all(|name| self.fate(name) == Fate::Unaffected) {
            return Err(refuse(format!("no set of datanodes starts with {:?}", self.prefix)));
        }
        Ok(())
    }

    /// Returns what happens to a datanode called `name`.
    pub fn fate(&self, name: &str) -> Fate {
        let Some((set, number)) = split(name) else { return Fate::Unaffected };
        let has_prefix = !self.prefix.is_empty() && name.starts_with(self.prefix);
        match self.sets.get(set).copied().or(has_prefix.then_some(0)) {
            Some(count) if number < count => Fate::Stays,
            Some(_) => Fate::Leaves,
            None => Fate::Unaffected,
        }
    }
}

/// Splits a datanode's name into its set and its number.
fn split(name: &str) -> Option<(&str, u32)> {
    let (set, number) = name.rsplit_once('-')?;
    Some((set, number.parse().ok()?))
}

fn refuse(why: String) -> FsError {
    FsError::InvalidArgument { field: "sets".to_owned(), why }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::NodeSet;

    use super::*;

    fn request(prefix: &str, sets: &[&str]) -> ScaleNodesRequest {
        let sets = sets.iter().map(|name| NodeSet { name: (*name).to_owned(), count: 2 }).collect();
        ScaleNodesRequest { sets, prefix: prefix.to_owned(), ..Default::default() }
    }

    #[test]
    fn only_the_last_number_of_a_name_is_compared_with_the_count() {
        for (prefix, name, fate) in [
            ("", "dn-a-1", Fate::Stays),
            ("", "dn-a-2", Fate::Leaves),
            ("", "dn-a-10", Fate::Leaves),
            ("", "dn-a-5-0", Fate::Stays),
            ("", "dn-b-0", Fate::Unaffected),
            ("dn-", "dn-b-0", Fate::Leaves),
            ("dn-", "dn-spare", Fate::Unaffected),
            ("dn-", "other-7", Fate::Unaffected),
            ("dn-", "", Fate::Unaffected),
        ] {
            let request = request(prefix, &["dn-a", "dn-a-5"]);
            assert_eq!(Counts::new(&request).unwrap().fate(name), fate, "{name}");
        }
    }

    #[test]
    fn an_unknown_set_needs_a_known_prefix() {
        let is_accepted = |prefix: &str, sets: &[&str]| {
            Counts::new(&request(prefix, sets)).unwrap().check_known(&["", "dn-a-0"]).is_ok()
        };
        assert!(is_accepted("", &["dn-a"]));
        assert!(is_accepted("dn-", &["dn-a", "dn-b"]));
        assert!(!is_accepted("", &["dn-a", "dn-b"]));
        assert!(!is_accepted("", &["dn"]));
        assert!(!is_accepted("nd-", &["nd-a"]));
    }

    #[test]
    fn mistyped_sets_are_refused() {
        assert!(Counts::new(&request("", &[])).is_err());
        for second in ["dn-a", "dn-b-", "other", "dn-b c", ""] {
            assert!(Counts::new(&request("dn-", &["dn-a", second])).is_err(), "{second}");
        }
    }
}
