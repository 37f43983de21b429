//! Tests uploads of local files that change during the upload.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::UNIX_EPOCH;

use doldam_client::{ClientError, Progress, PutOptions, Resume};

use crate::fakes::{BLOCK, FakeCluster, bytes};

const LENGTH: u64 = 20 * BLOCK + 7;

/// Returns options that apply `change` to the source once its first bytes have been sent, and a counter of all
/// progress.
fn changing(source: &Path, resume: Resume, change: fn(&File)) -> (PutOptions, Arc<AtomicU64>) {
    fs::write(source, bytes(LENGTH as usize)).unwrap();
    let file = File::options().write(true).open(source).unwrap();
    // The change must get another modification time, however coarse the file system's clock is.
    file.set_modified(UNIX_EPOCH).unwrap();
    let (once, sent) = (Once::new(), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&sent);
    let progress: Progress = Arc::new(move |bytes| {
        once.call_once(|| change(&file));
        counted.fetch_add(bytes, Ordering::SeqCst);
    });
    (PutOptions { resume, progress: Some(progress), ..PutOptions::default() }, sent)
}

fn grow(file: &File) {
    file.write_all_at(b"more", LENGTH).unwrap();
}

fn overwrite(file: &File) {
    file.write_all_at(b"other bytes", 0).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_prefix_of_a_growing_file_is_stored() {
    for resume in [Resume::Never, Resume::Now] {
        let cluster = FakeCluster::start(1).await;
        let source = tempfile::NamedTempFile::new().unwrap();
        let (options, sent) = changing(source.path(), resume, grow);
        let client = cluster.client().await;
        let (_, prefix) = client.put_prefix(source.path(), "/f", options).await.unwrap();
        assert_eq!((prefix.bytes, prefix.appended_bytes), (LENGTH, 4));
        assert!(cluster.state.content_on("/f", 1).unwrap() == bytes(LENGTH as usize));
        assert_eq!(sent.load(Ordering::SeqCst), LENGTH, "each byte counts once");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_shrinks_or_is_modified_in_place_is_not_stored() {
    let changes: [fn(&File); 2] = [overwrite, |file| file.set_len(LENGTH - 1).unwrap()];
    for change in changes {
        for resume in [Resume::Never, Resume::Now] {
            let cluster = FakeCluster::start(1).await;
            let source = tempfile::NamedTempFile::new().unwrap();
            let (options, _) = changing(source.path(), resume, change);
            let client = cluster.client().await;
            let error = client.put_prefix(source.path(), "/f", options).await.unwrap_err();
            assert!(matches!(error, ClientError::SourceChanged { .. }), "{error:?}");
            assert_eq!(client.try_stat("/f").await.unwrap(), None);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn growth_does_not_hide_a_modification_of_bytes_that_were_sent() {
    let cluster = FakeCluster::start(1).await;
    let client = cluster.client().await;
    let source = tempfile::NamedTempFile::new().unwrap();
    let both = |file: &File| {
        overwrite(file);
        grow(file);
    };
    let (options, _) = changing(source.path(), Resume::Now, both);
    let options = PutOptions { parallel: 1, ..options };
    let error = client.put_prefix(source.path(), "/f", options).await.unwrap_err();
    assert!(matches!(error, ClientError::SourceChanged { .. }), "{error:?}");
    assert_eq!(client.try_stat("/f").await.unwrap(), None);

    let (options, _) = changing(source.path(), Resume::Never, both);
    let mut writer = client.create("/g").open().await.unwrap();
    let error = writer.write_prefix(source.path(), options.progress).await.unwrap_err();
    assert!(matches!(error, ClientError::SourceChanged { .. }), "{error:?}");
}
