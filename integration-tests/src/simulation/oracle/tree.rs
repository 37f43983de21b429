//! A reference model of the documented effect of each operation on a client's home directory.

use std::collections::BTreeMap;

use doldam_client::DirectoryPolicy;

use super::content::ContentId;

/// The replication factor of a new file if neither its creator nor a directory default sets one.
pub const REPLICATION: u32 = 3;
/// The block size of a new file if neither its creator nor a directory default sets one.
pub const BLOCK_BYTES: u64 = 64 << 10;

/// A file or directory in the model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    /// A directory, with its policy, such as the defaults for new files.
    Folder(DirectoryPolicy),
    /// A file.
    File {
        /// The id of the file's content.
        content: ContentId,
        /// The file's replication factor.
        replication: u32,
        /// The modification time, if a client has set it explicitly since the last write.
        modified_ms: Option<u64>,
    },
}

impl Node {
    /// Returns a directory with the default policy.
    pub fn folder() -> Self {
        Self::Folder(DirectoryPolicy::default())
    }

    /// Returns whether this is a directory.
    pub fn is_dir(&self) -> bool {
        matches!(self, Self::Folder(_))
    }
}

/// The suffix that turns a directory's path into the path of its snapshot directory.
pub const SNAPSHOT_DIR: &str = "/.snapshot";

/// A client's home directory and everything under it, by path. A snapshot's contents appear under its `.snapshot` path.
/// An item in the trash appears under the name that [`Change::Trash`] gives it.
pub type Tree = BTreeMap<String, Node>;

/// A namespace change that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Creates a directory.
    Mkdir {
        /// The path of the new directory.
        path: String,
    },
    /// Writes a file.
    Put {
        /// The path of the file.
        path: String,
        /// The id of the content to write.
        content: ContentId,
        /// The replication factor, or `None` to use the directory's default.
        replication: Option<u32>,
        /// Whether to replace an existing file.
        overwrite: bool,
    },
    /// Deletes a file or directory.
    Delete {
        /// The path to delete.
        path: String,
        /// Whether to delete a directory that is not empty.
        recursive: bool,
    },
    /// Renames a file or directory.
    Rename {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Whether to replace an existing destination.
        replace: bool,
    },
    /// Changes a file's replication factor.
    Replicate {
        /// The path of the file.
        path: String,
        /// The new replication factor.
        replication: u32,
    },
    /// Sets the defaults for new files under a directory.
    SetDefaults {
        /// The path of the directory.
        path: String,
        /// The new policy, which replaces the directory's previous one entirely.
        defaults: DirectoryPolicy,
    },
    /// Sets the modification time.
    SetModified {
        /// The path of the file or directory.
        path: String,
        /// The new modification time, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// Creates a snapshot.
    Snapshot {
        /// The directory to snapshot.
        path: String,
        /// The snapshot's name.
        name: String,
    },
    /// Deletes a snapshot.
    DeleteSnapshot {
        /// The directory that has the snapshot.
        path: String,
        /// The snapshot's name.
        name: String,
    },
    /// Copies a file.
    Copy {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Whether to replace an existing file.
        overwrite: bool,
    },
    /// Appends the source file to the target file, and deletes the source.
    Concat {
        /// The file to append to.
        target: String,
        /// The file that is appended and then deleted.
        source: String,
        /// The id of the concatenated content.
        joined: ContentId,
    },
    /// Moves a file or directory to the trash.
    Trash {
        /// The path to move to the trash.
        path: String,
        /// Whether to move a directory that is not empty.
        recursive: bool,
        /// The name under which the model tracks the item in the trash.
        to: String,
    },
    /// Changes an extended attribute or the permissions of a path. The tree does not model either.
    Note {
        /// The path of the file or directory.
        path: String,
    },
}

impl Change {
    /// Returns the paths that this change modifies. None of them may be inside a snapshot.
    fn paths(&self) -> Vec<&str> {
        match self {
            Self::Rename { from, to, .. } => vec![from, to],
            Self::Copy { to, .. } => vec![to],
            Self::Concat { target, source, .. } => vec![target, source],
            Self::Mkdir { path }
            | Self::Put { path, .. }
            | Self::Delete { path, .. }
            | Self::Replicate { path, .. }
            | Self::SetDefaults { path, .. }
            | Self::SetModified { path, .. }
            | Self::Snapshot { path, .. }
            | Self::DeleteSnapshot { path, .. }
            | Self::Trash { path, .. }
            | Self::Note { path } => vec![path],
        }
    }
}

/// The error for a change that the documentation says must be refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused;

/// Returns the tree that results from applying `change`.
///
/// # Errors
/// Fails if the namenode must refuse the change.
pub fn apply(tree: &Tree, change: &Change) -> Result<Tree, Refused> {
    if change.paths().into_iter().any(is_in_snapshot) {
        return Err(Refused);
    }
    let mut tree = tree.clone();
    match change {
        Change::Mkdir { path } => {
            if !is_directory(&tree, parent(path)) || tree.contains_key(path) {
                return Err(Refused);
            }
            tree.insert(path.clone(), Node::folder());
        }
        Change::Put { path, content, replication, overwrite } => {
            let replication = replication.unwrap_or_else(|| defaults_for(&tree, path).0);
            let file = Node::File { content: *content, replication, modified_ms: None };
            place(&mut tree, path, file, *overwrite)?;
        }
        Change::Copy { from, to, overwrite } => match tree.get(from).cloned() {
            Some(Node::File { content, replication, .. }) => {
                let copy = Node::File { content, replication, modified_ms: None };
                place(&mut tree, to, copy, *overwrite)?;
            }
            Some(Node::Folder(_)) | None => return Err(Refused),
        },
        Change::Concat { target, source, joined } => {
            let Some(Node::File { .. }) = tree.remove(source) else { return Err(Refused) };
            let Some(Node::File { content, modified_ms, .. }) = tree.get_mut(target) else {
                return Err(Refused);
            };
            (*content, *modified_ms) = (*joined, None);
        }
        Change::Delete { path, recursive } => {
            check_deletion(&tree, path, *recursive)?;
            tree.retain(|other, _| !is_at_or_below(other, path));
        }
        Change::Trash { path, recursive, to } => {
            check_deletion(&tree, path, *recursive)?;
            relink(&mut tree, path, to);
        }
        Change::Rename { from, to, replace } => rename(&mut tree, from, to, *replace)?,
        Change::Replicate { path, replication: wanted } => match tree.get_mut(path) {
            Some(Node::File { replication, .. }) => *replication = *wanted,
            Some(Node::Folder(_)) | None => return Err(Refused),
        },
        Change::SetDefaults { path, defaults } => match tree.get_mut(path) {
            Some(Node::Folder(policy)) => *policy = *defaults,
            Some(Node::File { .. }) | None => return Err(Refused),
        },
        Change::SetModified { path, modified_ms: time } => match tree.get_mut(path) {
            Some(Node::File { modified_ms, .. }) => *modified_ms = Some(*time),
            Some(Node::Folder(_)) => {} // A directory's modification time is not modelled.
            None => return Err(Refused),
        },
        Change::Snapshot { path, name } => snapshot(&mut tree, path, name)?,
        Change::DeleteSnapshot { path, name } => {
            let at = snapshot_path(path, name);
            tree.remove(&at).ok_or(Refused)?;
            tree.retain(|other, _| !is_at_or_below(other, &at));
        }
        Change::Note { path } => drop(tree.get(path).ok_or(Refused)?),
    }
    Ok(tree)
}

/// Returns the default replication factor and block size for a new file at `path`. Each comes from the nearest ancestor
/// directory that sets it.
pub fn defaults_for(tree: &Tree, path: &str) -> (u32, u64) {
    let (mut replication, mut block_bytes) = (None, None);
    let mut at = parent(path);
    while let Some(Node::Folder(policy)) = tree.get(at) {
        replication = replication.or(policy.replication);
        block_bytes = block_bytes.or(policy.block_bytes);
        at = parent(at);
    }
    (replication.unwrap_or(REPLICATION), block_bytes.unwrap_or(BLOCK_BYTES))
}

/// Inserts `file` at `path`. The parent must be a directory, and the path must be free or, with `overwrite`, hold a
/// file.
fn place(tree: &mut Tree, path: &str, file: Node, overwrite: bool) -> Result<(), Refused> {
    let is_free = match tree.get(path) {
        None => true,
        Some(Node::Folder(_)) => false,
        Some(Node::File { .. }) => overwrite,
    };
    if !is_directory(tree, parent(path)) || !is_free {
        return Err(Refused);
    }
    tree.insert(path.to_owned(), file);
    Ok(())
}

fn check_deletion(tree: &Tree, path: &str, recursive: bool) -> Result<(), Refused> {
    let node = tree.get(path).ok_or(Refused)?;
    if node.is_dir() && !recursive && !is_empty(tree, path) || has_snapshots(tree, path) {
        return Err(Refused);
    }
    Ok(())
}

/// Creates a snapshot by copying the subtree at `path`, excluding the snapshots in it.
fn snapshot(tree: &mut Tree, path: &str, name: &str) -> Result<(), Refused> {
    let at = snapshot_path(path, name);
    if !is_directory(tree, path) || tree.contains_key(&at) {
        return Err(Refused);
    }
    let seen = tree.iter().filter(|(other, _)| is_at_or_below(other, path));
    let seen = seen.map(|(other, node)| (&other[path.len()..], node));
    let seen = seen.filter(|(rest, _)| !is_in_snapshot(rest));
    let seen: Vec<_> = seen.map(|(rest, node)| (format!("{at}{rest}"), node.clone())).collect();
    tree.extend(seen);
    Ok(())
}

/// Returns the path of the snapshot `name` of the directory `path`.
pub fn snapshot_path(path: &str, name: &str) -> String {
    format!("{path}{SNAPSHOT_DIR}/{name}")
}

/// If `path` is a snapshot or is inside one, returns the snapshotted directory and the snapshot's name.
pub fn snapshot_of(path: &str) -> Option<(String, String)> {
    let (directory, rest) = path.split_once(SNAPSHOT_DIR)?;
    let name = rest.strip_prefix('/')?.split('/').next()?;
    Some((directory.to_owned(), name.to_owned()))
}

fn is_in_snapshot(path: &str) -> bool {
    snapshot_of(path).is_some()
}

/// Returns whether the directory `path` or any of its descendants has a snapshot.
fn has_snapshots(tree: &Tree, path: &str) -> bool {
    tree.keys().any(|other| is_at_or_below(other, path) && is_in_snapshot(&other[path.len()..]))
}

fn rename(tree: &mut Tree, from: &str, to: &str, replace: bool) -> Result<(), Refused> {
    let Some(moved) = tree.get(from).cloned() else { return Err(Refused) };
    if from == to {
        return Ok(());
    }
    if (moved.is_dir() && is_at_or_below(to, from)) || !is_directory(tree, parent(to)) {
        return Err(Refused);
    }
    match (&moved, tree.get(to)) {
        (_, None) => {}
        (Node::Folder(_), Some(Node::Folder(_))) if replace && is_empty(tree, to) => {}
        (Node::File { .. }, Some(Node::File { .. })) if replace => {}
        (_, Some(_)) => return Err(Refused),
    }
    if has_snapshots(tree, to) {
        return Err(Refused);
    }
    relink(tree, from, to);
    Ok(())
}

/// Moves the subtree at `from` to `to`.
fn relink(tree: &mut Tree, from: &str, to: &str) {
    let below: Vec<String> =
        tree.keys().filter(|path| is_at_or_below(path, from)).cloned().collect();
    for path in below {
        if let Some(node) = tree.remove(&path) {
            tree.insert(format!("{to}{}", &path[from.len()..]), node);
        }
    }
}

/// Returns the direct children of the directory `path`, with their names.
pub fn children<'a>(tree: &'a Tree, path: &'a str) -> impl Iterator<Item = (&'a str, &'a Node)> {
    tree.iter()
        .filter(move |(other, _)| parent(other) == path)
        .map(move |(other, node)| (&other[path.len() + 1..], node))
}

fn is_empty(tree: &Tree, path: &str) -> bool {
    children(tree, path).next().is_none()
}

/// Returns whether `path` is a directory. A directory's `.snapshot` path also counts as one.
pub(super) fn is_directory(tree: &Tree, path: &str) -> bool {
    tree.get(path.strip_suffix(SNAPSHOT_DIR).unwrap_or(path)).is_some_and(Node::is_dir)
}

fn is_at_or_below(path: &str, above: &str) -> bool {
    path.strip_prefix(above).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the parent directory of `path`.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
