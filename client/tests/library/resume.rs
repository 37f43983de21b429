//! Tests resuming interrupted uploads and downloads.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use doldam_client::{
    Client, ClientConfig, ClientError, FsError, GetOptions, PutOptions, Resume, WriteReport,
};
use tempfile::TempDir;

use crate::fakes::namenode::Call;
use crate::fakes::{Answer, BLOCK, FakeCluster, Fault, b3sum, bytes, config};

const PART: &str = "/.f.doldam-part";

struct Setting {
    cluster: FakeCluster,
    client: Client,
    folder: TempDir,
}

impl Setting {
    async fn new() -> Self {
        let cluster = FakeCluster::start(3).await;
        let client = cluster.client().await;
        Self { cluster, client, folder: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn put(&self, content: &[u8], resume: Resume) -> Result<WriteReport, ClientError> {
        let source = self.path("source");
        fs::write(&source, content).unwrap();
        let options = PutOptions { resume, ..PutOptions::default() };
        self.client.put_file(&source, "/f", options).await
    }

    /// Returns the paths of all files in the cluster.
    fn names(&self) -> Vec<String> {
        self.cluster.state.tables.lock().files.keys().cloned().collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_put_resumes_after_the_blocks_that_the_cluster_kept() {
    let setting = Setting::new().await;
    let content = bytes(5 * BLOCK as usize + 77);
    let lost = FsError::Internal { what: "a fault".to_owned() };
    setting.cluster.namenode.answer_next("complete", Answer::Refuse(lost));
    setting.put(&content, Resume::Later).await.unwrap_err();
    assert_eq!(setting.names(), [PART]);

    let report = setting.put(&content, Resume::Now).await.unwrap();
    // The fake namenode keeps only the flushed block. The real one keeps all finished blocks.
    assert_eq!(report.bytes, 4 * BLOCK + 77);
    assert_eq!(report.status.path, "/f");
    assert_eq!(report.status.digest.unwrap().to_string(), b3sum(&content));
    assert_eq!(setting.names(), ["/f"]);
    assert_eq!(setting.cluster.state.content_on("/f", 1).unwrap(), content);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finished_blocks_are_reported_to_the_namenode_before_the_put_ends() {
    let setting = Setting::new().await;
    let source = setting.path("source");
    fs::write(&source, bytes(5 * BLOCK as usize)).unwrap();
    let options = PutOptions { parallel: 1, resume: Resume::Later, ..PutOptions::default() };
    let cluster = &setting.cluster;
    for _ in 0..4 {
        cluster.datanode(1).next_succeeds();
    }
    cluster.datanode(1).next_fails(Fault::NeverDone);
    let told = |call| match call {
        Call::Allocate(request) => request.commits.len(),
        Call::Flush(request) => request.commits.len(),
        _ => 0,
    };
    let four_are_told = async {
        while cluster.namenode.calls().into_iter().map(told).sum::<usize>() < 4 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let hour = Duration::from_hours(1);
    let patient =
        ClientConfig { write_timeout: hour, sync_timeout: hour, probe_after: hour, ..config() };
    let client = cluster.client_with(patient).await;
    tokio::select! {
        ended = client.put_file(&source, "/f", options) => panic!("it ended: {ended:?}"),
        told = tokio::time::timeout(Duration::from_secs(90), four_are_told) => told.unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_that_ends_before_its_first_block_leaves_nothing() {
    let setting = Setting::new().await;
    let lost = FsError::Internal { what: "a fault".to_owned() };
    setting.cluster.namenode.answer_next("flush", Answer::Refuse(lost));
    setting.put(&bytes(3 * BLOCK as usize), Resume::Later).await.unwrap_err();
    assert_eq!(setting.names(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_put_skips_only_the_leading_blocks_that_match() {
    let block = BLOCK as usize;
    let content = bytes(4 * block + 9);
    let mut changed = content.clone();
    changed[2 * block + 5] ^= 1;
    let mut other = content.clone();
    other[0] ^= 1;
    for (left, missing) in [
        (&content[..3 * block], block + 9),
        (&content[..], 0),
        (&changed[..], 2 * block + 9),
        (&other[..], content.len()),
        (&content[..block / 2], content.len()),
        (&[], content.len()),
    ] {
        let setting = Setting::new().await;
        setting.cluster.add_file(PART, left, BLOCK, &[1, 2, 3]);
        let report = setting.put(&content, Resume::Now).await.unwrap();
        assert_eq!(report.bytes, missing as u64, "{} bytes left", left.len());
        assert_eq!(report.status.digest.unwrap().to_string(), b3sum(&content));
        assert_eq!(setting.names(), ["/f"]);
        assert_eq!(setting.cluster.state.content_on("/f", 2).unwrap(), content);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_put_skips_an_identical_target_and_rejects_a_different_one() {
    let setting = Setting::new().await;
    let content = bytes(2 * BLOCK as usize);
    setting.cluster.add_file("/f", &content, BLOCK, &[1, 2, 3]);
    assert_eq!(setting.put(&content, Resume::Now).await.unwrap().bytes, 0);
    let creates = |call: &Call| matches!(call, Call::Create(_) | Call::Append(_));
    assert!(!setting.cluster.namenode.calls().iter().any(creates));
    let blocks = setting.cluster.state.tables.lock().replicas.len();
    for (content, resume) in [(&content[1..], Resume::Now), (&content[..], Resume::Later)] {
        let refused = setting.put(content, resume).await.unwrap_err();
        assert!(matches!(refused.refusal(), Some(FsError::AlreadyExists { path }) if path == "/f"));
    }
    assert_eq!(setting.cluster.state.tables.lock().replicas.len(), blocks, "nothing is sent");
}

#[tokio::test]
async fn a_lease_conflict_on_the_part_file_names_the_target_path() {
    let setting = Setting::new().await;
    let content = bytes(2 * BLOCK as usize);
    setting.cluster.add_file(PART, &content[..BLOCK as usize], BLOCK, &[1, 2, 3]);
    if let Some(part) = setting.cluster.state.tables.lock().files.get_mut(PART) {
        part.status.being_written = true;
    }
    let held = setting.put(&content, Resume::Now).await.unwrap_err();
    assert!(matches!(held.refusal(), Some(FsError::LeaseHeld { path, .. }) if path == "/f"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_get_downloads_only_the_missing_blocks() {
    let setting = Setting::new().await;
    let block = BLOCK as usize;
    let content = bytes(5 * block + 3);
    setting.cluster.add_file("/f", &content, BLOCK, &[1]);
    let (target, part) = (setting.path("out"), setting.path(".out.doldam-part"));
    let replicas = std::mem::take(&mut setting.cluster.state.tables.lock().replicas);
    let kept = replicas.iter().filter(|(_, replica)| replica.file_offset != 4 * BLOCK);
    let kept = kept.map(|(key, replica)| (*key, replica.clone())).collect();
    setting.cluster.state.tables.lock().replicas = kept;
    let options = |resume| GetOptions { parallel: 1, resume, ..GetOptions::default() };
    setting.client.get_file("/f", &target, options(Resume::Later)).await.unwrap_err();
    assert!(part.exists() && !target.exists());

    // Corrupt the partial file. Only blocks that still match may be reused.
    let file = fs::File::options().write(true).open(&part).unwrap();
    file.write_all_at(b"xx", BLOCK + 7).unwrap();
    setting.cluster.state.tables.lock().replicas = replicas;
    let got = setting.client.get_file("/f", &target, options(Resume::Now)).await.unwrap();
    assert_eq!(got.kept_bytes, 3 * BLOCK);
    assert_eq!(got.verification.bytes_verified, 2 * BLOCK + 3);
    assert_eq!(fs::read(&target).unwrap(), content);
    assert!(!part.exists());

    let again = setting.client.get_file("/f", &target, options(Resume::Now)).await.unwrap();
    assert_eq!((again.kept_bytes, again.verification.bytes_verified), (5 * BLOCK + 3, 0));
    fs::write(&target, "other").unwrap();
    let there = setting.client.get_file("/f", &target, options(Resume::Now)).await.unwrap_err();
    assert!(matches!(there, ClientError::LocalExists { .. }), "{there}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_file_locked_by_another_get_is_not_touched() {
    let setting = Setting::new().await;
    let content = bytes(3 * BLOCK as usize);
    setting.cluster.add_file("/f", &content, BLOCK, &[1, 2]);
    let (target, part) = (setting.path("out"), setting.path(".out.doldam-part"));
    let others = fs::File::create_new(&part).unwrap();
    others.lock().unwrap();
    let options = |resume| GetOptions { resume, ..GetOptions::default() };
    let busy = setting.client.get_file("/f", &target, options(Resume::Now)).await.unwrap_err();
    assert!(matches!(&busy, ClientError::Local { path, .. } if *path == target), "{busy}");
    setting.client.get_file("/f", &target, options(Resume::Later)).await.unwrap();
    assert_eq!(fs::read(&target).unwrap(), content);
    assert_eq!(others.metadata().unwrap().len(), 0);
}
