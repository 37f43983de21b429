//! Writes, replaces and deletes S3 objects during the faults, also in parts and with competing conditions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use doldam_client::objects::{NewObject, ObjectWriter};
use doldam_client::{Client, ClientError, FsError, Permissions, PolicyChange};
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{
    Conditions, ContentTag, CreatePart, CreateUpload, ListKeysRequest, ListPartsRequest,
    ListUploadsRequest, ObjectEnd, ObjectName,
};
use doldam_runtime::random::{Random, SeededRandom};
use futures::future::join_all;

use crate::simulation::Violation;
use crate::simulation::oracle::content::{ContentId, bytes_of};

const BUCKET: &str = "/objects";
const UNALIGNED_KEY: &str = "unaligned";
const PROMISE: &str =
    "an object is whole, and is the last one that was acknowledged or a later one";
const BLOCK_BYTES: u64 = 64 << 10;
/// Equal parts that begin and end inside blocks. Each also has a block to adopt.
const UNALIGNED: &[u64] = &[100_001, 100_001, 70_000];
/// The lengths of an object's parts. Some can be adopted, wholly or partly, and some must be copied.
const SHAPES: [&[u64]; 6] = [
    UNALIGNED,
    &[70_000, 70_000, 9],
    &[BLOCK_BYTES, BLOCK_BYTES, 100],
    &[2 * BLOCK_BYTES, 5],
    &[BLOCK_BYTES, 70_000, 9],
    &[3000, 3000],
];

/// The number of an object, which determines its bytes and its MD5, and its length.
type Version = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Objects {
    versions: Cell<u64>,
    /// The states that each key may have: the last acknowledged one, and those of later attempts.
    possible: RefCell<BTreeMap<String, Vec<Option<Version>>>>,
    wrong: RefCell<Option<String>>,
}

fn name(key: &str) -> ObjectName {
    ObjectName { bucket: BUCKET.to_owned(), key: key.to_owned() }
}

fn bytes(version: Version) -> Vec<u8> {
    let (number, length) = version;
    bytes_of(ContentId((1 << 61) + number), length)
}

fn end(version: Version) -> ObjectEnd {
    let (number, _) = version;
    let md5 = u128::from(number).to_be_bytes().to_vec().into();
    ObjectEnd { tag: Some(ContentTag { md5, ..ContentTag::default() }), ..ObjectEnd::default() }
}

async fn store(
    mut writer: ObjectWriter,
    bytes: &[u8],
    version: Version,
) -> Result<(), ClientError> {
    writer.file.write_chunk(bytes).await?;
    writer.close(end(version)).await.map(drop)
}

impl Objects {
    pub(super) async fn add(
        &self,
        client: &Client,
        chance: &SeededRandom,
    ) -> Result<(), ClientError> {
        if client.mkdir(BUCKET, true).await? {
            client
                .set_policy(
                    BUCKET,
                    PolicyChange { block_bytes: Some(BLOCK_BYTES), ..PolicyChange::default() },
                )
                .await?;
        }
        let key = format!("d{}/e/k{}", chance.below(2), chance.below(2));
        match chance.below(5) {
            0 => {
                self.attempt(&key, None);
                client.change_object(name(&key), Change::Delete(Conditions::default())).await?;
                self.acknowledge(&key, None);
            }
            1 | 2 => self.compete(client, &key).await?,
            _ => {
                self.upload_parts(client, &key, SHAPES[chance.below(SHAPES.len() as u64) as usize])
                    .await?;
            }
        }
        Ok(())
    }

    fn next(&self, length: u64) -> Version {
        (self.versions.replace(self.versions.get() + 1), length)
    }

    fn attempt(&self, key: &str, state: Option<Version>) {
        self.possible.borrow_mut().entry(key.to_owned()).or_insert_with(|| vec![None]).push(state);
    }

    /// Records a success. An earlier attempt that timed out may still be applied, so only settled states are dropped.
    fn acknowledge(&self, key: &str, state: Option<Version>) {
        let mut possible = self.possible.borrow_mut();
        let states = possible.entry(key.to_owned()).or_default();
        states[0] = state;
        if let Some(attempt) = states.iter().rposition(|it| *it == state).filter(|at| *at > 0) {
            states.remove(attempt);
        }
    }

    /// Lets three writers replace the same object, of which at most one may succeed.
    async fn compete(&self, client: &Client, key: &str) -> Result<(), ClientError> {
        let conditions = match client.stat_object(name(key), false).await {
            Ok(info) => Conditions {
                if_match: vec![info.status.unwrap_or_default().etag],
                ..Conditions::default()
            },
            Err(error) if error.is_not_found() => {
                Conditions { if_none_match: vec!["*".to_owned()], ..Conditions::default() }
            }
            Err(error) => return Err(error),
        };
        let object = NewObject { name: name(key), conditions, ..NewObject::default() };
        let write = async |version: Version| {
            let writer = client.create_object(&object, Some(version.1)).await.ok()?;
            self.attempt(key, Some(version));
            let stored = store(writer, &bytes(version), version).await;
            if let Err(Some(FsError::FileChanged { .. } | FsError::AlreadyExists { .. })) =
                stored.as_ref().map_err(ClientError::refusal)
            {
                self.possible.borrow_mut().get_mut(key)?.retain(|state| *state != Some(version));
            }
            stored.ok().map(|()| version)
        };
        let winners: Vec<_> = join_all([1, 2000, 70_000].map(|length| write(self.next(length))))
            .await
            .into_iter()
            .flatten()
            .collect();
        if winners.len() > 1 {
            self.wrong.replace(Some(format!("{key}: all of {winners:?} met the same condition")));
        }
        for version in winners {
            self.acknowledge(key, Some(version));
        }
        Ok(())
    }

    async fn upload_parts(
        &self,
        client: &Client,
        key: &str,
        lengths: &[u64],
    ) -> Result<(), ClientError> {
        let (version, name) = (self.next(lengths.iter().sum()), name(key));
        let upload_id = client
            .change_object(name.clone(), Change::CreateUpload(CreateUpload::default()))
            .await?;
        let all = bytes(version);
        let mut rest = &all[..];
        let mut parts = Vec::new();
        for (number, length) in (1..).zip(lengths) {
            let part = CreatePart {
                upload_id: upload_id.clone(),
                number,
                length: *length,
                ..CreatePart::default()
            };
            let data;
            (data, rest) = rest.split_at(*length as usize);
            parts.push((part, data));
        }
        parts.rotate_left(version.0 as usize % lengths.len());
        for (part, data) in parts {
            store(client.create_part(&name, part).await?.0, data, version).await?;
        }
        let listed = client
            .list_parts(ListPartsRequest {
                name: Some(name.clone()),
                upload_id,
                ..ListPartsRequest::default()
            })
            .await?;
        let mut stored = listed.parts.iter().filter_map(|status| status.part.as_ref());
        if key == UNALIGNED_KEY && stored.all(|part| part.skipped_bytes() == 0) {
            self.wrong.replace(Some(format!("{key}: no part begins inside a block")));
        }
        self.attempt(key, Some(version));
        let object = NewObject { name, ..NewObject::default() };
        let upload = listed.upload.unwrap_or_default();
        client.complete_upload(&object, (&upload, &listed.parts), end(version)).await?;
        self.acknowledge(key, Some(version));
        Ok(())
    }

    /// Checks that an upload under a quota is listed, and that a replacement keeps its mode.
    async fn check_replacement(&self, client: &Client) -> Result<(), ClientError> {
        let key = "limited/k";
        let path = format!("{BUCKET}/{key}");
        self.upload_parts(client, key, &[1]).await?;
        client.set_permissions(&path, Permissions::OLD_FILE).await?;
        let quota = PolicyChange { names_quota: Some(1000), ..PolicyChange::default() };
        client.set_policy(format!("{BUCKET}/limited"), quota).await?;
        let id =
            client.change_object(name(key), Change::CreateUpload(CreateUpload::default())).await?;
        self.upload_parts(client, key, &[2]).await?;
        let request = ListUploadsRequest { name: Some(name(key)), ..ListUploadsRequest::default() };
        if client.list_uploads(request).await?.uploads.iter().all(|it| it.upload_id != id) {
            self.wrong.replace(Some(format!("{key}: an unfinished upload is not listed")));
        }
        let mode = client.stat(&path).await?.permissions.mode();
        if mode != Permissions::OLD_FILE {
            self.wrong.replace(Some(format!("{key}: a replacement changed the mode to {mode}")));
        }
        Ok(())
    }

    /// Checks every key against its possible states, and deletes the bucket.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<Violation>, ClientError> {
        client.mkdir(BUCKET, true).await?;
        // A short run may not have competed for an existing key. The first round creates one.
        for _ in 0..2 {
            self.compete(client, "last").await?;
        }
        Box::pin(self.check_replacement(client)).await?;
        let blocks = PolicyChange { block_bytes: Some(BLOCK_BYTES), ..PolicyChange::default() };
        client.set_policy(BUCKET, blocks).await?;
        Box::pin(self.upload_parts(client, UNALIGNED_KEY, UNALIGNED)).await?;
        let listed = client
            .list_keys(ListKeysRequest { name: Some(name("")), ..ListKeysRequest::default() })
            .await?
            .entries;
        let possible = self.possible.borrow().clone();
        for (key, states) in possible {
            let found = listed.iter().find(|entry| entry.key == key);
            let state = found.map(|entry| {
                (u64::from_str_radix(&entry.etag, 16).unwrap_or(u64::MAX), entry.length)
            });
            let digest =
                client.try_stat(format!("{BUCKET}/{key}")).await?.and_then(|status| status.digest);
            if !states.contains(&state)
                || digest.map(|it| it.0) != state.map(|it| *blake3::hash(&bytes(it)).as_bytes())
            {
                return Ok(Some(Violation::new(
                    PROMISE,
                    format!("{key} is {found:?}, but may be one of {states:?}"),
                )));
            }
        }
        self.possible.take();
        client.delete(BUCKET, true).await?;
        Ok(self.wrong.take().map(|what| Violation::new(PROMISE, what)))
    }
}
