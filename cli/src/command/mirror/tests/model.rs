//! A cluster in memory. It stores whole contents, and computes its markers from whole subtrees.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;
use doldam_client::{AclEntry, FileDigest};
use futures::StreamExt;
use futures::stream::{self, LocalBoxStream};

use crate::command::mirror::engine::entry::{Attributes, Content, Edit, Node, Size};
use crate::command::mirror::site::{Change, Outcome, Page, Relink, Site};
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
    /// The last value of each deleted inode.
    deleted: BTreeMap<u64, Value>,
    pub(super) clock: u64,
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
        self.deleted.extend(
            self.entries.extract_if(.., |other, _| is_within(other, path)).map(|entry| entry.1),
        );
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

    /// Returns the inodes and contents of the files.
    pub(super) fn files(&self) -> impl Iterator<Item = (&String, u64, &Vec<u8>)> {
        self.entries.iter().filter_map(|(path, entry)| match &entry.1.data {
            Data::File(bytes) => Some((path, entry.0, bytes)),
            _ => None,
        })
    }

    /// Returns the bytes of a file, even if it is deleted.
    pub(super) fn bytes_of(&self, inode: u64) -> Option<&Vec<u8>> {
        let live = self.entries.values().find(|entry| entry.0 == inode).map(|entry| &entry.1);
        match &live.or(self.deleted.get(&inode))?.data {
            Data::File(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns the inode of an entry's directory, and its name.
    pub(super) fn place(&self, path: &str) -> Option<(u64, String)> {
        let (parent, name) = path.rsplit_once('/')?;
        Some((self.entries.get(parent)?.0, name.to_owned()))
    }

    fn relink(
        &mut self,
        inode: u64,
        place: &(u64, String),
        path: &str,
        relink: Relink<'_>,
    ) -> Option<bool> {
        let now =
            self.entries.iter().find(|(_, entry)| entry.0 == inode).map(|(path, _)| path.clone());
        if now.as_deref() == Some(path) {
            return Some(true);
        }
        let has_moved = now.as_ref().and_then(|now| self.place(now)).as_ref() != Some(place);
        if (relink.is_unmoved && has_moved)
            || self.place(path).is_none()
            || now.as_ref().is_some_and(|now| is_within(path, now))
        {
            return Some(false);
        }
        let mut next = self.clone();
        if let Some(now) = now {
            next.rename(&now, "/moving")?;
        } else {
            let value = next.deleted.remove(&inode)?;
            next.entries.insert("/moving".to_owned(), (inode, value));
        }
        if next.entries.contains_key(path) {
            next.rename(path, relink.aside)?;
        }
        next.rename("/moving", path)?;
        if relink.closes {
            next.get(path)?.mode &= !0o777;
        }
        *self = next;
        Some(true)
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
        let mut size = Size::default();
        for data in self.below(path).map(|(_, entry)| &entry.1.data).chain([&data]) {
            match data {
                Data::Directory => {}
                Data::File(bytes) => size.add(Size { files: 1, bytes: bytes.len() as u64 }),
                Data::Link(_) => size.files += 1,
            }
        }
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
        Some(Node { inode, content, attributes, marker, is_open: self.open.contains(&inode), size })
    }

    fn edit(&mut self, path: &str, edit: Edit<'_>) -> Option<()> {
        let value = self.get(path)?;
        match edit {
            Edit::RemoveXattr(name) => _ = value.xattrs.remove(name)?,
            Edit::SetXattr(name, bytes) => _ = value.xattrs.insert(name.to_owned(), bytes.clone()),
            Edit::Mode(mode) => value.mode = mode,
            Edit::Acl(entries, mode) => {
                value.acl = entries.to_vec();
                value.mode = (value.mode & 0o1000) | (mode & 0o777);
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
    /// The files whose bytes the datanodes have lost.
    pub(super) lost: RefCell<BTreeSet<u64>>,
    /// The most bytes that the files and their snapshots may have.
    pub(super) capacity: Cell<Option<usize>>,
    /// The most entries, without snapshots.
    pub(super) quota: Cell<Option<usize>>,
    pub(super) ignores_quota: Cell<bool>,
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

    /// Returns the bytes of the file `path`, which fails if they are lost.
    pub(super) fn bytes(&self, path: &str) -> Outcome<Vec<u8>> {
        match self.read(path, |tree, path| tree.entries.get(path).cloned())? {
            Some((inode, _)) if self.lost.borrow().contains(&inode) => Err(failure("lost")),
            Some((_, Value { data: Data::File(bytes), .. })) => Ok(bytes),
            _ => panic!("{path} is not a file"),
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        let mut lengths = BTreeMap::new();
        let (live, snapshots) = (self.live.borrow(), self.snapshots.borrow());
        for (_, inode, bytes) in
            snapshots.values().flat_map(|tree| tree.files()).chain(live.files())
        {
            let length = lengths.entry(inode).or_default();
            *length = bytes.len().max(*length);
        }
        lengths.values().sum()
    }

    /// Fails if the entry `path`, with this many more `bytes`, does not fit.
    fn reserve(&self, path: &str, bytes: usize) -> Outcome {
        let live = self.live.borrow();
        let is_over_quota = self.quota.get().is_some_and(|quota| live.entries.len() >= quota);
        if is_over_quota && !self.ignores_quota.get() && !live.entries.contains_key(path) {
            return Err(failure("quota"));
        }
        match self.capacity.get() {
            Some(capacity) if bytes > 0 && self.used_bytes() + bytes > capacity => {
                Err(failure("full"))
            }
            _ => Ok(()),
        }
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
            Change::Delete => _ = live.delete(path),
            Change::RecoverLease => live.set_open(path, false),
            Change::Edit(edit) => live.edit(path, edit)?,
            Change::CreateSnapshot(name) => {
                let tree = Tree { open: Vec::new(), deleted: BTreeMap::new(), ..live.clone() };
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

#[expect(clippy::unused_async_trait_impl, reason = "the model never waits")]
impl Site for Model {
    fn describe(&self, path: &str) -> String {
        path.to_owned()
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
        if matches!(change, Change::PrivateDirectory | Change::Link(_)) {
            self.reserve(path, 0)?;
        }
        self.apply(path, change).ok_or_else(|| failure(&format!("refused {change:?} of {path}")))
    }

    async fn copy_small(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<Node>> {
        if self.stat(path).await?.is_some() {
            return Ok(None);
        }
        self.fill(path, source, from).await?;
        self.stat(path).await
    }

    async fn resize(
        &self,
        path: &str,
        current: &Node,
        source: &Self,
        from: &str,
    ) -> Outcome<Option<u64>> {
        let wanted = source.bytes(from)?;
        let mut bytes = Vec::new();
        for is_open in [true, false] {
            round_trip().await;
            self.step()?;
            if is_open {
                if self.live.borrow().node(path).is_none_or(|node| node.content != current.content)
                {
                    return Err(failure("changed"));
                }
                bytes = self.bytes(path)?;
                self.reserve(path, wanted.len().saturating_sub(bytes.len()))?;
            }
            self.live.borrow_mut().set_open(path, is_open);
        }
        let copied = wanted.len().saturating_sub(bytes.len());
        bytes.truncate(wanted.len());
        bytes.extend(&wanted[bytes.len()..]);
        let mut live = self.live.borrow_mut();
        let value = live.get(path).unwrap();
        value.data = Data::File(bytes);
        value.time += 1000;
        self.written.update(|count| count + copied);
        Ok(Some(copied as u64))
    }

    async fn patch(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>> {
        round_trip().await;
        self.step()?;
        let (wanted, Ok(bytes)) = (source.bytes(from)?, self.bytes(path)) else { return Ok(None) };
        let changed = wanted.iter().zip(&bytes).filter(|(new, old)| new != old).count();
        let is_open = self.live.borrow().node(path).is_none_or(|node| node.is_open);
        if is_open || wanted.len() != bytes.len() || changed > wanted.len() / 2 {
            return Ok(None);
        }
        let mut live = self.live.borrow_mut();
        let value = live.get(path).unwrap();
        (value.data, value.time) = (Data::File(wanted), value.time + 1000);
        self.written.update(|count| count + changed);
        Ok(Some(changed as u64))
    }

    async fn clone_file(&self, path: &str, from: &str) -> Outcome<bool> {
        round_trip().await;
        self.step()?;
        let Ok(bytes) = self.bytes(from) else { return Ok(false) };
        self.reserve(path, bytes.len())?;
        self.live.borrow_mut().create(path, Data::File(bytes)).unwrap();
        Ok(true)
    }

    async fn relink(&self, path: &str, relink: Relink<'_>) -> Outcome<bool> {
        round_trip().await;
        self.step()?;
        let found = self
            .read(relink.from, |tree, path| Some((tree.entries.get(path)?.0, tree.place(path)?)))?;
        let Some((inode, place)) = found else { return Ok(false) };
        let moved = self.live.borrow_mut().relink(inode, &place, path, relink);
        moved.ok_or_else(|| failure(&format!("refused {relink:?} to {path}")))
    }

    async fn rewind(&self, path: &str, from: &str) -> Outcome<bool> {
        round_trip().await;
        self.step()?;
        let old = self.read(from, |tree, path| tree.entries.get(path).cloned())?.unwrap();
        let is_prefix = self.only_grew(from, path).await?;
        let mut live = self.live.borrow_mut();
        if !is_prefix || live.entries[path].0 != old.0 || live.open.contains(&old.0) {
            return Ok(false);
        }
        let value = live.get(path).unwrap();
        (value.data, value.time) = (old.1.data, old.1.time);
        Ok(true)
    }

    async fn only_grew(&self, old: &str, new: &str) -> Outcome<bool> {
        let data =
            |path| self.read(path, |tree, path| Some(tree.entries.get(path)?.1.data.clone()));
        Ok(
            matches!((data(old)?, data(new)?), (Some(Data::File(old)), Some(Data::File(new))) if new.starts_with(&old)),
        )
    }

    async fn has_losses(&self) -> Outcome<bool> {
        Ok(!self.lost.borrow().is_empty())
    }

    async fn awaits_datanodes(&self) -> Outcome<bool> {
        Ok(false)
    }

    fn lost_files<'a>(&'a self, path: &'a str) -> LocalBoxStream<'a, Outcome<String>> {
        let lost = self.read(path, |tree, top| {
            let lost = tree
                .files()
                .filter(|file| is_within(file.0, top) && self.lost.borrow().contains(&file.1));
            Some(lost.map(|file| file.0[top.len()..].to_owned()).collect::<Vec<_>>())
        });
        stream::iter(lost.unwrap().unwrap()).map(Ok).boxed_local()
    }

    async fn fill(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>> {
        let wanted = source.bytes(from)?;
        let mut copied = 0;
        loop {
            self.live.borrow_mut().set_open(path, true);
            round_trip().await;
            self.step()?;
            self.reserve(path, 1)?;
            let mut live = self.live.borrow_mut();
            live.create(path, Data::File(Vec::new()));
            let Some(Value { data: Data::File(bytes), time, .. }) = live.get(path) else {
                panic!("{path} is not a file")
            };
            *time += 1000;
            bytes.truncate(wanted.len());
            let Some(byte) = wanted.get(bytes.len()) else {
                live.set_open(path, false);
                return Ok(Some(copied));
            };
            bytes.push(*byte);
            copied += 1;
            self.written.update(|count| count + 1);
        }
    }
}
