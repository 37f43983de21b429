//! Decides what happens to one entry of the target, from its four versions in a [`Row`].

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::acl::AclEntry;
use doldam_proto::digest::FileDigest;
use doldam_proto::limits::BLOCK_BYTES_MIN;

use super::access::is_account;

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
    Mode(u32),
    /// Sets the ACL, and the mode except for its sticky bit.
    Acl(&'a [AclEntry], u32),
    /// Sets the owner, group, mode and modification time.
    Status(&'a Attributes),
    Time(u64),
}

impl Attributes {
    /// Returns the calls that turn these attributes into `wanted`. Removals come first, because of the limit on xattrs.
    /// Between two calls, the entry has the [gate](Self::gate) as its mode.
    pub(crate) fn edits<'a>(&'a self, wanted: &'a Self) -> Vec<Edit<'a>> {
        let removed = self.xattrs.keys().filter(|name| !wanted.xattrs.contains_key(*name));
        let mut edits: Vec<_> = removed.map(|name| Edit::RemoveXattr(name)).collect();
        let set =
            wanted.xattrs.iter().filter(|(name, value)| self.xattrs.get(*name) != Some(*value));
        edits.extend(set.map(|(name, value)| Edit::SetXattr(name, value)));
        let gate = self.gate(wanted);
        if self.acl != wanted.acl {
            edits.push(Edit::Acl(&wanted.acl, gate));
        }
        let mode = if edits.is_empty() { self.mode } else { gate };
        if mode != self.mode {
            edits.insert(0, Edit::Mode(mode));
        }
        let is_owned =
            is_account(&self.owner, &wanted.owner) && is_account(&self.group, &wanted.group);
        if !is_owned || mode != wanted.mode {
            edits.push(Edit::Status(wanted));
        } else if self.modified_ms != wanted.modified_ms {
            edits.push(Edit::Time(wanted.modified_ms));
        }
        edits
    }
}

/// The files and links in a tree, and their lengths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl Size {
    pub(crate) fn add(&mut self, more: Self) {
        self.files += more.files;
        self.bytes += more.bytes;
    }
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
    pub(crate) size: Size,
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
    /// Whether the entry is renamed, so that the pass may have cleared its mode.
    pub(crate) is_moved: bool,
}

fn content(node: Option<&Node>) -> Option<&Content> {
    node.map(|node| &node.content)
}

impl Row {
    /// Whether the wanted file is a later version of the previous pass's, whose copy probably has some of its bytes.
    pub(crate) fn is_same_file(&self) -> bool {
        let inodes = self.was.as_ref().zip(self.wanted.as_ref());
        matches!(content(self.base.as_ref()), Some(Content::File { .. }))
            && inodes.is_some_and(|(was, is)| was.inode == is.inode)
    }

    /// Returns the row as it would be if the pass had not narrowed the entry's mode.
    pub(crate) fn without_gate(&self) -> Self {
        let mut row = self.clone();
        if let (Some(base), Some(wanted), Some(current)) =
            (&self.base, &self.wanted, &mut row.current)
            && current.content == base.content
        {
            let [base, wanted] = [&base.attributes, &wanted.attributes];
            let own = &mut current.attributes;
            let rights = own.mode & 0o777;
            if rights == base.gate(wanted) & 0o777 || (self.is_moved && rights == 0) {
                let end = if own.acl == base.acl { base } else { wanted };
                own.mode = (own.mode & !0o777) | (end.mode & 0o777);
            }
        }
        row
    }

    /// Whether the entry is in a state that no step of this pass explains, so that another client has changed it.
    pub(crate) fn is_conflict(&self) -> bool {
        let base = self.base.as_ref();
        match (&self.without_gate().current, &self.wanted) {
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
