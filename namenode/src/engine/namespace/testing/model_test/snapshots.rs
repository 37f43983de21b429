//! Compares snapshots with the model's full copies.

use doldam_proto::id::BlockId;

use super::{Pair, path, snapshot_path, view};

impl Pair {
    /// Compares the contents of every snapshot with the model.
    pub(super) fn compare_snapshots(&self) {
        let tables = &self.world.tables;
        for ((directory, name), copy) in &self.model.snapshots {
            let top = snapshot_path(&self.model.path_of(*directory).unwrap(), name);
            let (mut waiting, mut seen) = (vec![top.clone()], 0);
            while let Some(at) = waiting.pop() {
                for entry in view::list(tables, &path(&at), "", 0).unwrap().entries {
                    let text = format!("{at}/{}", entry.path);
                    let (inode, file) = &copy[&text[top.len()..]];
                    assert_eq!(entry.inode.0, *inode, "{text}");
                    seen += 1;
                    let Some(file) = file else {
                        waiting.push(text);
                        continue;
                    };
                    self.compare_link(&text, &entry, file);
                    if entry.is_link() {
                        continue;
                    }
                    let found = view::locate(tables, &path(&text), 0, 9, entry.inode).unwrap();
                    let ids: Vec<u64> = found.blocks.iter().map(|block| block.id.0).collect();
                    assert_eq!(ids, file.blocks, "{text}");
                    assert!(found.blocks.iter().all(|block| !block.unlinked), "{text}");
                    let is_there = |id| view::block(tables, BlockId(id)).unwrap().is_some();
                    assert!(ids.into_iter().all(is_there), "{text}");
                    let status = (entry.length, entry.replication);
                    assert_eq!(status, (file.length, file.replication), "{text}");
                }
            }
            assert_eq!(seen, copy.len(), "{top}");
        }
    }
}
