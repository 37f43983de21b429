//! A cluster in memory. It stores whole contents, and computes its markers from whole subtrees.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;
use doldam_client::{AclEntry, FileDigest};

use crate::command::mirror::engine::entry::{Attributes, Content, Edit, Node};
use crate::command::mirror::site::{Change, Outcome, Page, Site};
use crate::error::CommandError;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) enum Data {
    #[default]
    Directory,
    File(Vec<u8>),
    Link(String),
}

/// What users can see of an entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Value {
    pub(super) data: Data,
    pub(super) owner: String,
    pub(super) mode: u32,
    pub(super) time: u64,
    pub(super) acl: Vec<AclEntry>,
    pub(super) xattrs: BTreeMap<String, Bytes>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Tree {
    /// The inode and value of each path.
    pub(super) entries: BTreeMap<String, (u64, Value)>,
    /// The inodes that are being written.
    pub(super) open: Vec<u64>,
    clock: u64,
}

fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Tree {
    pub(super) fn values(&self) -> BTreeMap<String, Value> {
        self.entries.iter().map(|(path, entry)| (path.clone(), entry.1.clone())).collect()
    }

    pub(super) fn get(&mut self, path: &str) -> Option<&mut Value> {
        self.entries.get_mut(path).map(|entry| &mut entry.1)
    }

    fn touch_parent(&mut self, path: &str) -> Option<()> {
        self.clock += 1;
        self.get(path.rsplit_once('/')?.0).filter(|it| it.data == Data::Directory)?.time =
            self.clock;
        Some(())
    }

    pub(super) fn create(&mut self, path: &str, data: Data) -> Option<()> {
        if self.entries.contains_key(path) {
            return None;
        }
        self.touch_parent(path)?;
        let value =
            Value { data, owner: "creator".to_owned(), time: self.clock, ..Value::default() };
        self.entries.insert(path.to_owned(), (self.clock, value));
        Some(())
    }

    pub(super) fn delete(&mut self, path: &str) -> Option<()> {
        self.get(path)?;
        self.touch_parent(path)?;
        self.entries.retain(|other, _| !is_within(other, path));
        Some(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Option<()> {
        self.get(from)?;
        if is_within(to, from) || self.entries.contains_key(to) {
            return None;
        }
        self.touch_parent(to)?;
        self.touch_parent(from)?;
        let moved: Vec<_> = self.entries.extract_if(.., |path, _| is_within(path, from)).collect();
        self.entries
            .extend(moved.into_iter().map(|(path, entry)| (path.replacen(from, to, 1), entry)));
        Some(())
    }

    fn set_open(&mut self, path: &str, is_open: bool) {
        let Some(entry) = self.entries.get(path) else { return };
        self.open.retain(|inode| *inode != entry.0);
        self.open.extend(is_open.then_some(entry.0));
    }

    fn below(&self, path: &str) -> impl Iterator<Item = (&str, &(u64, Value))> {
        let length = path.len() + 1;
        self.entries
            .range(format!("{path}/")..format!("{path}0"))
            .map(move |(path, entry)| (&path[length..], entry))
    }

    fn node(&self, path: &str) -> Option<Node> {
        let (inode, Value { data, owner, mode, time, acl, xattrs }) =
            self.entries.get(path)?.clone();
        let mut marker = DefaultHasher::new();
        self.below(path).collect::<Vec<_>>().hash(&mut marker);
        let content = match data {
            Data::Directory => Content::Directory,
            Data::File(bytes) => Content::File {
                length: bytes.len() as u64,
                digest: FileDigest(*blake3::hash(&bytes).as_bytes()),
            },
            Data::Link(text) => Content::Link(text),
        };
        let attributes =
            Attributes { owner, group: "all".to_owned(), mode, modified_ms: time, acl, xattrs };
        let marker = (content == Content::Directory).then(|| marker.finish());
        Some(Node { inode, content, attributes, marker, is_open: self.open.contains(&inode) })
    }

    fn edit(&mut self, path: &str, edit: Edit<'_>) -> Option<()> {
        let value = self.get(path)?;
        match edit {
            Edit::RemoveXattr(name) => _ = value.xattrs.remove(name)?,
            Edit::SetXattr(name, bytes) => _ = value.xattrs.insert(name.to_owned(), bytes.clone()),
            Edit::Acl(wanted) => {
                value.acl.clone_from(&wanted.acl);
                value.mode = (value.mode & 0o1000) | (wanted.mode & 0o777);
            }
            Edit::Status(wanted) => {
                value.owner.clone_from(&wanted.owner);
                value.mode = wanted.mode;
                value.time = wanted.modified_ms;
            }
            Edit::Time(time) => value.time = time,
        }
        Some(())
    }
}

/// Runs before each change of a site, and returns whether the mirror is still alive.
pub(super) type Hook = Rc<dyn Fn(&Model) -> bool>;

#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) live: RefCell<Tree>,
    pub(super) snapshots: RefCell<BTreeMap<String, Rc<Tree>>>,
    pub(super) hook: Option<Hook>,
    /// Reading a path with this end fails.
    pub(super) unreadable: Option<&'static str>,
    pub(super) listings: Cell<usize>,
    pub(super) written: Cell<usize>,
}

fn failure(what: &str) -> CommandError {
    CommandError::request(what, "")
}

impl Model {
    pub(super) fn new() -> Self {
        let model = Self::default();
        let root = Value { owner: "root".to_owned(), ..Value::default() };
        model.live.borrow_mut().entries.insert(String::new(), (0, root));
        model
    }

    fn read<T>(
        &self,
        path: &str,
        read: impl FnOnce(&Tree, &str) -> Option<T>,
    ) -> Outcome<Option<T>> {
        if self.unreadable.is_some_and(|end| path.ends_with(end)) {
            return Err(failure("unreadable"));
        }
        let Some(rest) = path.strip_prefix("/.snapshot/") else {
            return Ok(read(&self.live.borrow(), path));
        };
        let (name, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Ok(self.snapshots.borrow().get(name).and_then(|tree| read(tree, path)))
    }

    fn step(&self) -> Outcome {
        if self.hook.as_ref().is_none_or(|hook| hook(self)) {
            Ok(())
        } else {
            Err(failure("killed"))
        }
    }

    fn apply(&self, path: &str, change: Change<'_>) -> Option<()> {
        let mut live = self.live.borrow_mut();
        let mut snapshots = self.snapshots.borrow_mut();
        match change {
            Change::PrivateDirectory if live.entries.contains_key(path) => {}
            Change::PrivateDirectory => live.create(path, Data::Directory)?,
            Change::Link(text) => {
                live.delete(path);
                live.create(path, Data::Link(text.to_owned()))?;
            }
            Change::Rename(to) => live.rename(path, to)?,
            Change::Delete => _ = live.delete(path),
            Change::RecoverLease => live.set_open(path, false),
            Change::Edit(edit) => live.edit(path, edit)?,
            Change::CreateSnapshot(name) => {
                let tree = Tree { open: Vec::new(), ..live.clone() };
                assert!(snapshots.insert(name.to_owned(), Rc::new(tree)).is_none());
            }
            Change::RenameSnapshot(from, to) => {
                let tree = snapshots.remove(from)?;
                assert!(snapshots.insert(to.to_owned(), tree).is_none());
            }
            Change::DeleteSnapshot(name) => _ = snapshots.remove(name)?,
        }
        Some(())
    }
}

/// Lets the other calls of a batch run.
async fn round_trip() {
    tokio::task::yield_now().await;
}

impl Site for Model {
    fn describe(&self, path: &str) -> String {
        path.to_owned()
    }

    fn is_addressable(&self, _path: &str) -> bool {
        true
    }

    async fn stat(&self, path: &str) -> Outcome<Option<Node>> {
        round_trip().await;
        self.read(path, Tree::node)
    }

    async fn list(&self, path: &str, after: &str) -> Outcome<Page> {
        round_trip().await;
        self.listings.update(|count| count + 1);
        let page = self.read(path, |tree, path| {
            tree.entries.get(path).filter(|entry| entry.1.data == Data::Directory)?;
            let mut names = tree
                .below(path)
                .map(|entry| entry.0)
                .filter(|name| !name.contains('/') && *name > after);
            let entry =
                |name: &str| (name.to_owned(), tree.node(&format!("{path}/{name}")).unwrap());
            Some((names.by_ref().take(2).map(entry).collect(), names.next().is_some()))
        });
        page?.ok_or_else(|| failure(&format!("cannot list {path}")))
    }

    async fn snapshots(&self) -> Outcome<Vec<String>> {
        round_trip().await;
        Ok(self.snapshots.borrow().keys().cloned().collect())
    }

    async fn change(&self, path: &str, change: Change<'_>) -> Outcome {
        round_trip().await;
        self.step()?;
        self.apply(path, change).ok_or_else(|| failure(&format!("refused {change:?} of {path}")))
    }

    async fn copy_small(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<Node>> {
        if self.stat(path).await?.is_some() {
            return Ok(None);
        }
        self.fill(path, source, from).await?;
        self.stat(path).await
    }

    async fn fill(&self, path: &str, source: &Self, from: &str) -> Outcome<u64> {
        let data = source.read(from, |tree, path| Some(tree.entries[path].1.data.clone()))?;
        let Some(Data::File(wanted)) = data else { panic!("{from} is not a file") };
        let mut copied = 0;
        loop {
            self.live.borrow_mut().set_open(path, true);
            round_trip().await;
            self.step()?;
            let mut live = self.live.borrow_mut();
            live.create(path, Data::File(Vec::new()));
            let Some(Value { data: Data::File(bytes), time, .. }) = live.get(path) else {
                panic!("{path} is not a file")
            };
            *time += 1000;
            bytes.truncate(wanted.len());
            let Some(byte) = wanted.get(bytes.len()) else {
                live.set_open(path, false);
                return Ok(copied);
            };
            bytes.push(*byte);
            copied += 1;
            self.written.update(|count| count + 1);
        }
    }
}
