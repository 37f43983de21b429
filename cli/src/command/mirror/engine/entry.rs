//! Decides what happens to one entry of the target, from its four versions in a [`Row`].

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::acl::AclEntry;
use doldam_proto::digest::FileDigest;
use doldam_proto::limits::BLOCK_BYTES_MIN;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    Directory,
    File { length: u64, digest: FileDigest },
    Link(String),
}

/// The attributes that are mirrored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// Empty for an entry that predates owners. That cannot be set, so its copy may have any owner.
    pub(crate) owner: String,
    pub(crate) group: String,
    pub(crate) mode: u32,
    pub(crate) modified_ms: u64,
    /// The entries that the mode does not hold.
    pub(crate) acl: Vec<AclEntry>,
    pub(crate) xattrs: BTreeMap<String, Bytes>,
}

/// One atomic call that sets some attributes to their wanted values.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Edit<'a> {
    RemoveXattr(&'a str),
    SetXattr(&'a str, &'a Bytes),
    /// Sets the ACL, and the mode except for its sticky bit.
    Acl(&'a Attributes),
    /// Sets the owner, group, mode and modification time.
    Status(&'a Attributes),
    Time(u64),
}

impl Attributes {
    /// Returns the calls that turn these attributes into `wanted`. Removals come first, because of the limit on xattrs.
    pub(crate) fn edits<'a>(&'a self, wanted: &'a Self) -> Vec<Edit<'a>> {
        let removed = self.xattrs.keys().filter(|name| !wanted.xattrs.contains_key(*name));
        let mut edits: Vec<_> = removed.map(|name| Edit::RemoveXattr(name)).collect();
        let set =
            wanted.xattrs.iter().filter(|(name, value)| self.xattrs.get(*name) != Some(*value));
        edits.extend(set.map(|(name, value)| Edit::SetXattr(name, value)));
        if self.acl != wanted.acl {
            edits.push(Edit::Acl(wanted));
        }
        let is_owned =
            is_account(&self.owner, &wanted.owner) && is_account(&self.group, &wanted.group);
        if !is_owned || self.mode != wanted.mode {
            edits.push(Edit::Status(wanted));
        } else if self.modified_ms != wanted.modified_ms {
            edits.push(Edit::Time(wanted.modified_ms));
        }
        edits
    }
}

fn is_account(current: &str, wanted: &str) -> bool {
    wanted.is_empty() || current == wanted
}

/// One version of a file, directory or link.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) inode: u64,
    pub(crate) content: Content,
    pub(crate) attributes: Attributes,
    /// Equal in two versions of a directory if nothing in it has changed.
    pub(crate) marker: Option<u64>,
    pub(crate) is_open: bool,
}

impl Node {
    pub(crate) fn is_dir(&self) -> bool {
        self.content == Content::Directory
    }

    /// Whether this is a file that needs a stream, because it cannot be stored with one call.
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.content, Content::File { length, .. } if length > BLOCK_BYTES_MIN)
    }

    /// Whether no descendant differs in `other`, which must be in the same cluster.
    pub(crate) fn is_same_below(&self, other: &Self) -> bool {
        self.inode == other.inode && self.marker.is_some() && self.marker == other.marker
    }

    /// Whether this is a finished copy of `wanted`, apart from its descendants.
    pub(crate) fn is_copy_of(&self, wanted: &Self) -> bool {
        self.content == wanted.content && self.attributes.edits(&wanted.attributes).is_empty()
    }

    /// Whether this still has the content and attributes of `base`, and no writer.
    pub(crate) fn is_untouched(&self, base: &Self) -> bool {
        !self.is_open && self.content == base.content && self.is_between(base, base)
    }

    /// Whether each attribute has its value of `base` or of `wanted`, as after some of the edits between them. The time
    /// of a directory does not count, because it changes with the entries.
    fn is_between(&self, base: &Self, wanted: &Self) -> bool {
        let own = &self.attributes;
        let ends = [&base.attributes, &wanted.attributes];
        let either = |test: &dyn Fn(&Attributes) -> bool| ends.into_iter().any(test);
        let mut names = own.xattrs.keys().chain(base.attributes.xattrs.keys());
        either(&|end| is_account(&own.owner, &end.owner) && is_account(&own.group, &end.group))
            && either(&|end| own.acl == end.acl && own.mode & 0o777 == end.mode & 0o777)
            && either(&|end| own.mode & !0o777 == end.mode & !0o777)
            && either(&|end| self.is_dir() || own.modified_ms == end.modified_ms)
            && names.all(|name| either(&|end| own.xattrs.get(name) == end.xattrs.get(name)))
    }
}

/// The versions of one entry. Paths start with a slash, and that of the mirrored directory is empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    /// The path of `wanted` and `current`.
    pub(crate) path: String,
    /// The path of `was` and `base`.
    pub(crate) origin: String,
    /// In the source's snapshot of the previous pass.
    pub(crate) was: Option<Node>,
    /// In the target's snapshot of the previous pass.
    pub(crate) base: Option<Node>,
    /// In the source's new snapshot.
    pub(crate) wanted: Option<Node>,
    /// On the target.
    pub(crate) current: Option<Node>,
}

/// What the content of an entry needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Keep,
    /// Appending or truncating probably gives the wanted content.
    Resize,
    /// Removes the current entry and creates the wanted one, of which either may be absent.
    Replace,
}

fn content(node: Option<&Node>) -> Option<&Content> {
    node.map(|node| &node.content)
}

impl Row {
    pub(crate) fn action(&self) -> Action {
        let current = content(self.current.as_ref());
        if current == content(self.wanted.as_ref()) {
            return Action::Keep;
        }
        // `was` and `base` differ if a power failure has shortened one of them.
        let is_same_file = current == content(self.base.as_ref())
            && matches!(current, Some(Content::File { .. }))
            && self
                .was
                .as_ref()
                .zip(self.wanted.as_ref())
                .is_some_and(|(was, is)| was.inode == is.inode);
        if is_same_file { Action::Resize } else { Action::Replace }
    }

    /// Whether the entry is in a state that no step of this pass explains, so that another client has changed it.
    pub(crate) fn is_conflict(&self) -> bool {
        let base = self.base.as_ref();
        match (&self.current, &self.wanted) {
            (None, wanted) => base.is_some() && content(base) == content(wanted.as_ref()),
            (Some(current), Some(wanted)) if current.content == wanted.content => {
                let base = base.filter(|base| base.content == wanted.content);
                !current.is_between(base.unwrap_or(wanted), wanted)
            }
            (Some(current), _) => !base.is_some_and(|base| current.is_untouched(base)),
        }
    }

    /// Whether this is a directory whose descendants may differ between the clusters. They cannot if they were equal
    /// in the previous pass, and neither cluster has changed them.
    pub(crate) fn may_differ_below(&self) -> bool {
        let is_same = |old: Option<&Node>, new: Option<&Node>| {
            old.zip(new).is_some_and(|(old, new)| old.is_same_below(new))
        };
        self.wanted.as_ref().is_some_and(Node::is_dir)
            && !(is_same(self.was.as_ref(), self.wanted.as_ref())
                && is_same(self.base.as_ref(), self.current.as_ref()))
    }
}
