//! Decides from its name whether a datanode stays when its set is scaled.
//!
//! A *set* consists of the datanodes named `SET-0`, `SET-1` and so on, like the pods of a Kubernetes stateful set.

use std::collections::BTreeMap;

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
    /// Fails if there are too many sets, or a name is invalid, is repeated or lacks the prefix.
    pub fn new(request: &'a ScaleNodesRequest) -> Result<Self, FsError> {
        let refuse = |why: String| FsError::InvalidArgument { field: "sets".to_owned(), why };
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

    /// Returns what happens to a datanode called `name`.
    pub fn fate(&self, name: &str) -> Fate {
        let Some((set, number)) = name.rsplit_once('-') else { return Fate::Unaffected };
        let Ok(number) = number.parse::<u32>() else { return Fate::Unaffected };
        let has_prefix = !self.prefix.is_empty() && name.starts_with(self.prefix);
        match self.sets.get(set).copied().or(has_prefix.then_some(0)) {
            Some(count) if number < count => Fate::Stays,
            Some(_) => Fate::Leaves,
            None => Fate::Unaffected,
        }
    }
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
    fn mistyped_sets_are_refused() {
        for second in ["dn-a", "dn-b-", "other", "dn-b c", ""] {
            assert!(Counts::new(&request("dn-", &["dn-a", second])).is_err(), "{second}");
        }
    }
}
