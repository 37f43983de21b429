//! Gives an entry its wanted content, with as few bytes from the source as possible.

use std::collections::BTreeSet;

use super::{Mode, STAGING, Update};
use crate::command::mirror::engine::entry::{Content, Edit, Node, Row};
use crate::command::mirror::site::{Change, Outcome, Relink, Site};
use crate::error::CommandError;

/// The start of the name of a link in the staging directory. Its text is the path of a file that is resized in place.
const RESIZING: &str = "resizing-";
/// The starts of the names of unfinished files.
const COPY: &str = "file-";
const CLONE: &str = "clone-";

/// Closes the files that a killed mirror was resizing in place, and returns their inodes. Unpublished copies are
/// deleted unless it `resumes`, or they may be the only readable ones.
pub(in crate::command::mirror) async fn tidy_staging(
    target: &impl Site,
    resumes: bool,
) -> Outcome<BTreeSet<u64>> {
    let mut resized = BTreeSet::new();
    let has_losses = !resumes && target.has_losses().await?;
    let mut after = target.stat(STAGING).await?.map(|_| String::new());
    while let Some(start) = after {
        let (entries, more) = target.list(STAGING, &start).await?;
        for (name, node) in &entries {
            if let (Some(inode), Content::Link(path)) = (name.strip_prefix(RESIZING), &node.content)
                && let Some(file) = target.stat(path).await?
                && inode.parse() == Ok(file.inode)
            {
                resized.insert(file.inode);
                if file.is_open {
                    target.change(path, Change::RecoverLease).await?;
                }
            } else if !resumes && [COPY, CLONE].iter().any(|start| name.starts_with(start)) {
                let path = format!("{STAGING}/{name}");
                if node.is_open {
                    target.change(&path, Change::RecoverLease).await?;
                }
                if !has_losses {
                    target.change(&path, Change::Delete).await?;
                }
            }
        }
        after = entries.last().filter(|_| more).map(|entry| entry.0.clone());
    }
    Ok(resized)
}

impl<S: Site> Update<'_, S> {
    /// Gives the entry of `row` the content and attributes of `wanted`.
    pub(super) async fn renew(&self, row: &Row, wanted: &Node) -> Outcome {
        if self.mode == Mode::Undo && Box::pin(self.undo_content(row, wanted)).await? {
            return Ok(());
        }
        let earlier =
            self.renames.clones.get(&row.path).or(row.is_same_file().then_some(&row.origin));
        let earlier = earlier
            .filter(|_| wanted.size.bytes > 0 && matches!(wanted.content, Content::File { .. }));
        let is_streamed = wanted.is_large() || earlier.is_some();
        let _permit = if is_streamed { self.streams.acquire().await.ok() } else { None };
        self.counts.files.update(|count| count + u64::from(!wanted.is_dir()));
        if let Some(origin) = earlier {
            if Box::pin(self.resize_in_place(row, wanted)).await? {
                return Ok(());
            }
            let slot = format!("{STAGING}/{CLONE}{}", wanted.inode);
            if let Some(copy) = Box::pin(self.adapt_clone(&slot, origin, &row.path, wanted)).await?
            {
                return self.publish(row, &slot, &copy, wanted).await;
            }
        }
        self.copy_whole(row, wanted).await
    }

    pub(super) async fn copy_whole(&self, row: &Row, wanted: &Node) -> Outcome {
        let slot = match &wanted.content {
            Content::Directory => format!("{STAGING}/directory-{}", wanted.inode),
            Content::Link(_) => format!("{STAGING}/link-{}", wanted.inode),
            Content::File { .. } => format!("{STAGING}/{COPY}{}", wanted.inode),
        };
        let copy = Box::pin(self.create(&slot, &row.path, wanted)).await?;
        self.publish(row, &slot, &copy, wanted).await
    }

    async fn publish(&self, row: &Row, slot: &str, copy: &Node, wanted: &Node) -> Outcome {
        self.set_attributes(slot, copy, wanted).await?;
        if Box::pin(self.replace(row, Relink { from: slot, ..Relink::default() })).await? {
            return Ok(());
        }
        Err(self.trees.conflict(&[format!(".{} (its directory was removed)", row.path)]))
    }

    pub(super) async fn is_lost(&self, path: &str) -> Outcome<bool> {
        Ok(self.has_losses && self.trees.target.is_lost(path).await?)
    }

    /// Appends to a long file that has grown by less than its length. Returns whether it has.
    ///
    /// Cloning such a file would cost more than its change. But an interrupted append starts again.
    async fn resize_in_place(&self, row: &Row, wanted: &Node) -> Outcome<bool> {
        let (source, target) = (self.trees.source, self.trees.target);
        let (Some(current), Some(was), Some(snapshot)) = (&row.current, &row.was, &self.trees.was)
        else {
            return Ok(false);
        };
        let from = format!("{}{}", self.trees.wanted, row.path);
        let length = current.size.bytes;
        let is_appended = self.mode != Mode::Undo
            && was.inode == wanted.inode
            && was.content == current.content
            && length >= self.in_place_bytes_min
            && (length..2 * length).contains(&wanted.size.bytes)
            && source.only_grew(&format!("{snapshot}{}", row.origin), &from).await?;
        if !is_appended || current.is_open || self.is_lost(&row.path).await? {
            return Ok(false);
        }
        // A roll-back can rewind only a file that has not been cut since the pass began, as by an earlier roll-back.
        let started = format!("{}{}", self.started, row.origin);
        if target.stat(&started).await?.is_none_or(|old| old.inode != current.inode)
            || !target.only_grew(&started, &row.path).await?
        {
            return Ok(false);
        }
        let current = self.checked(row).await?;
        let note = format!("{STAGING}/{RESIZING}{}", current.inode);
        target.change(&note, Change::Link(&row.path)).await?;
        let gate = current.attributes.gate(&wanted.attributes);
        if gate != current.attributes.mode {
            target.change(&row.path, Change::Edit(Edit::Mode(gate))).await?;
        }
        let Some(bytes) = target.resize(&row.path, &current, source, &from).await? else {
            return Ok(false);
        };
        self.counts.bytes.update(|count| count + bytes);
        let resized = target.require(&row.path).await?;
        if resized.content != wanted.content {
            return Err(self.trees.conflict(&[format!(".{} (modified)", row.path)]));
        }
        self.set_attributes(&row.path, &resized, wanted).await?;
        target.change(&note, Change::Delete).await.map(|()| true)
    }

    /// Clones the previous pass's copy of `origin` to `slot`, and extends, truncates or patches it. Returns the result
    /// if it has the wanted digest. Otherwise leaves a link, so that a later attempt does not repeat the guess.
    async fn adapt_clone(
        &self,
        slot: &str,
        origin: &str,
        path: &str,
        wanted: &Node,
    ) -> Outcome<Option<Node>> {
        let (source, target) = (self.trees.source, self.trees.target);
        let Some(base) = &self.trees.base else { return Ok(None) };
        let earlier = format!("{base}{origin}");
        let is_cloned = match target.stat(slot).await? {
            Some(node) => matches!(node.content, Content::File { .. }),
            None => !self.is_lost(&earlier).await? && target.clone_file(slot, &earlier).await?,
        };
        if !is_cloned {
            return Ok(None);
        }
        let mut copy = target.require(slot).await?;
        let from = format!("{}{path}", self.trees.wanted);
        if (copy.is_open || copy.size != wanted.size)
            && let Some(bytes) = target.fill(slot, source, &from).await?
        {
            self.counts.bytes.update(|count| count + bytes);
            copy = target.require(slot).await?;
        }
        if copy.content != wanted.content
            && wanted.is_large()
            && let Some(bytes) = target.patch(slot, source, &from).await?
        {
            self.counts.bytes.update(|count| count + bytes);
            copy = target.require(slot).await?;
        }
        if copy.content == wanted.content && !copy.is_open {
            return Ok(Some(copy));
        }
        target.change(slot, Change::Link(path)).await.map(|()| None)
    }

    /// Gives `slot` the content of `wanted`, which is at `path`. Bytes that are in the slot already are kept if that
    /// results in the right digest.
    async fn create(&self, slot: &str, path: &str, wanted: &Node) -> Outcome<Node> {
        let (source, target) = (self.trees.source, self.trees.target);
        let from = format!("{}{path}", self.trees.wanted);
        for _ in 0..2 {
            let mut copy = None;
            let mut bytes = Some(0);
            match &wanted.content {
                Content::Directory => target.change(slot, Change::PrivateDirectory).await?,
                Content::Link(text) => target.change(slot, Change::Link(text)).await?,
                Content::File { length, .. } => {
                    if !wanted.is_large() {
                        copy = target.copy_small(slot, source, &from).await?;
                    }
                    bytes = match copy {
                        Some(_) => Some(*length),
                        None if self.has_losses
                            && target.stat(slot).await?.is_some()
                            && self.is_lost(slot).await? =>
                        {
                            None
                        }
                        None => target.fill(slot, source, &from).await?,
                    };
                }
            }
            if let Some(bytes) = bytes {
                self.counts.bytes.update(|count| count + bytes);
                let copy = match copy {
                    Some(copy) => copy,
                    None => target.require(slot).await?,
                };
                if copy.content == wanted.content {
                    return Ok(copy);
                }
            }
            target.change(slot, Change::Delete).await?;
        }
        Err(CommandError::Unmet {
            what: format!("the copy of {} has a different digest", source.describe(&from)),
            next_step: "check the file with `doldam fsck`, and run the same command again"
                .to_owned(),
        })
    }
}
