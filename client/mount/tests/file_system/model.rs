//! Compares random operations with a model that keeps each file in a vector. `DOLDAM_MOUNT_SEED` selects another run.

use std::collections::BTreeMap;

use doldam_mount::{Errno, ROOT};
use doldam_runtime::random::{Random, SeededRandom};

use super::{Mount, Open};

const STEPS: u32 = 600;
const OFFSET_MAX: u64 = 300_000;

struct Model {
    mount: Mount,
    random: SeededRandom,
    contents: Vec<Vec<u8>>,
    /// The values of both are indexes into `contents`.
    names: BTreeMap<String, usize>,
    handles: Vec<(Open, usize)>,
}

impl Model {
    fn name(&self) -> String {
        format!("f{}", self.random.below(4))
    }

    fn offset(&self, file: usize) -> u64 {
        match self.random.below(4) {
            0 => self.random.below(OFFSET_MAX),
            1 => self.random.below(5) << 16,
            _ => OFFSET_MAX.min(self.contents[file].len() as u64),
        }
    }

    fn path_of(&self, file: usize) -> Option<String> {
        self.names.iter().find(|it| *it.1 == file).map(|it| format!("/m/{}", it.0))
    }

    async fn check_cluster(&self, file: usize) {
        if let Some(path) = self.path_of(file) {
            assert!(self.mount.other.read(&path).await.unwrap() == self.contents[file], "{path}");
        }
    }

    async fn use_name(&mut self) {
        let name = self.name();
        let expected = self.names.get(&name).map(|_| ()).ok_or(Errno::NOENT);
        match self.random.below(8) {
            0 => {
                assert_eq!(self.mount.fs.unlink(ROOT, &name).await, expected);
                self.names.remove(&name);
            }
            1 | 2 => {
                let to = self.name();
                assert_eq!(self.mount.fs.rename(ROOT, &name, ROOT, &to, 0).await, expected);
                if let Some(file) = self.names.remove(&name) {
                    self.names.insert(to, file);
                    self.check_cluster(file).await;
                }
            }
            choice => {
                let open = self.mount.open(ROOT, &name, choice == 3).await;
                self.contents.push(Vec::new());
                let file = *self.names.entry(name).or_insert(self.contents.len() - 1);
                if choice == 3 {
                    self.contents[file].clear();
                }
                self.handles.push((open, file));
            }
        }
        assert_eq!(self.mount.list(ROOT).await, self.names.keys().cloned().collect::<Vec<_>>());
    }

    async fn use_handle(&mut self) {
        let index = self.random.below(self.handles.len() as u64) as usize;
        let (open, file) = self.handles[index];
        let attr = self.mount.fs.getattr(open.ino).await.unwrap();
        assert_eq!(attr.size, self.contents[file].len() as u64);
        assert_eq!(attr.nlink, u32::from(self.path_of(file).is_some()));
        let offset = self.offset(file);
        let length = 1 + self.random.below(70_000) as usize;
        let content = &mut self.contents[file];
        match self.random.below(24) {
            0..=8 => {
                let range = offset as usize..offset as usize + length;
                content.resize(content.len().max(range.end), 0);
                self.random.fill(&mut content[range.clone()]);
                self.mount.write(open, offset, &content[range]).await.unwrap();
            }
            9..=12 => {
                content.resize(offset as usize, 0);
                self.mount.resize(open, offset).await.unwrap();
            }
            13..=17 => {
                let start = self.random.below(attr.size + 10);
                let read = self.mount.fs.read(open.handle, start, length as u32).await.unwrap();
                let rest = content.get(start as usize..).unwrap_or_default();
                assert!(read == rest[..length.min(rest.len())], "{length} bytes at {start}");
            }
            18 | 19 => {
                self.mount.fs.fsync(open.handle).await.unwrap();
                self.check_cluster(file).await;
            }
            20 => self.conflict(open, file).await,
            _ => {
                // No flush precedes it, as when the kernel has written mapped pages.
                self.mount.fs.release(self.handles.remove(index).0.handle).await.unwrap();
                self.check_cluster(file).await;
            }
        }
    }

    /// Lets another client append. No handle from before that may change the file.
    async fn conflict(&mut self, open: Open, file: usize) {
        let Some(path) = self.path_of(file) else { return };
        self.mount.fs.fsync(open.handle).await.unwrap();
        let mut writer = self.mount.other.append(path).open().await.unwrap();
        writer.write_chunk(b"theirs").await.unwrap();
        writer.close().await.unwrap();
        for (open, _) in self.handles.iter().filter(|it| it.1 == file) {
            let written = self.mount.write(*open, self.offset(file), b"ours").await;
            assert!(matches!(written, Ok(()) | Err(Errno::STALE)), "{written:?}");
            assert_eq!(self.mount.close(*open).await, Err(Errno::STALE));
        }
        self.handles.retain(|it| it.1 != file);
        self.contents[file].extend(b"theirs");
        self.check_cluster(file).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_operations_match_a_model_across_conflicts_and_a_namenode_crash() {
    let seed = std::env::var("DOLDAM_MOUNT_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut model = Model {
        mount: Mount::start(1).await,
        random: SeededRandom::new(seed),
        contents: Vec::new(),
        names: BTreeMap::new(),
        handles: Vec::new(),
    };
    for step in 0..STEPS {
        if step == STEPS / 2 {
            model.mount.cluster.namenode.kill();
            model.mount.cluster.namenode.restart();
            model.mount.cluster.wait_until_live(1).await;
        }
        if model.handles.is_empty() || model.random.below(6) == 0 {
            Box::pin(model.use_name()).await;
        } else {
            Box::pin(model.use_handle()).await;
        }
    }
    model.mount.fs.shutdown().await.unwrap();
    assert_eq!(
        model.mount.names_in_cluster().await,
        model.names.keys().cloned().collect::<Vec<_>>()
    );
    for file in model.names.values() {
        model.check_cluster(*file).await;
    }
    for (open, _) in &model.handles {
        model.mount.fs.release(open.handle).await.unwrap();
    }
    let usage = model.mount.fs.usage();
    assert_eq!((usage.inodes, usage.handles), (1, 0));
}
