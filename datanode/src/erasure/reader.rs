//! Reads the same range of several members of a stripe in step. A replica that fails is replaced by another replica or
//! member, from the current offset on.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::ChainingValue;
use doldam_proto::wire::ReportBadReplicaRequest;
use doldam_proto::wire::read_block::Purpose;
use futures::future::join_all;
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::blocks::format::sidecar::groups_of;
use crate::buffers::PooledBuffer;
use crate::failure::{Code, Failure};
use crate::namenode_calls;
use crate::node::Node;
use crate::remote::{RemoteRange, match_hashes};
use crate::stripe::{Source, Stripe};

/// How long a relay waits for a piece before it decodes it. Clients give up on a silent datanode after 5 s.
const PIECE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Runs a read from the datanode that has a piece. If a reader is waiting, it fails after [`PIECE_TIMEOUT`].
pub(super) async fn unless_stalled<T>(
    purpose: Purpose,
    read: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    if purpose != Purpose::Reader {
        return read.await;
    }
    let stalled = |_| Failure::here(Code::Busy, "the datanode with a piece did not respond");
    timeout(PIECE_TIMEOUT, read).await.map_err(stalled)?
}

/// A member that is being read.
struct Input {
    source: Source,
    /// `None` if the member ends before the range.
    range: Option<RemoteRange>,
    /// The bytes of the current step, once they have arrived. They are zeros beyond the end of the member.
    bytes: Option<PooledBuffer>,
}

/// A read of `needed` members.
pub(super) struct StripeReader {
    stripe: Arc<Stripe>,
    purpose: Purpose,
    needed: usize,
    /// The range that remains, including the current step.
    range: Range<u64>,
    inputs: Vec<Input>,
    /// The replicas that are not being read and have not failed.
    spare: VecDeque<Source>,
    last_failure: Option<Failure>,
}

impl StripeReader {
    /// Prepares to read `range`, which consists of whole groups, from `needed` members other than `lost`.
    pub(super) fn new(
        stripe: &Arc<Stripe>,
        needed: usize,
        lost: Option<usize>,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Self {
        let is_wanted = |at| at < stripe.members.len() && Some(at) != lost;
        Self::among(stripe, needed, is_wanted, range, purpose)
    }

    /// Prepares to read `range`, which consists of whole groups, from the block at `position` alone.
    pub(super) fn of_one(
        stripe: &Arc<Stripe>,
        position: usize,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Self {
        Self::among(stripe, 1, |at| at == position, range, purpose)
    }

    fn among(
        stripe: &Arc<Stripe>,
        needed: usize,
        is_wanted: impl Fn(usize) -> bool,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Self {
        let spare = stripe.sources.iter().copied().filter(|(at, _)| is_wanted(*at)).collect();
        let (stripe, inputs) = (Arc::clone(stripe), Vec::new());
        Self { stripe, purpose, needed, range, inputs, spare, last_failure: None }
    }

    /// Returns how many of the next `count` bytes the block at `position` has.
    fn stored(&self, position: usize, count: usize) -> usize {
        count.min(self.stripe.block(position).length.saturating_sub(self.range.start) as usize)
    }

    /// For a reader [of one block](Self::of_one): returns its next `count` bytes, or the rest of it. They are verified.
    pub(super) async fn take(
        &mut self,
        node: &Node,
        count: usize,
    ) -> Result<PooledBuffer, Failure> {
        self.load_verified(node, count).await?;
        let stored = self.stored(self.inputs[0].source.0, count);
        let mut bytes = self.inputs[0].bytes.take().unwrap_or_default();
        bytes.truncate(stored);
        self.advance(count);
        Ok(bytes)
    }

    /// Returns the range that remains.
    pub(super) fn unread(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Returns the bytes of the current step for each member that is being read.
    pub(super) fn known(&self) -> Vec<Option<&[u8]>> {
        let mut known = vec![None; self.stripe.members.len()];
        for input in &self.inputs {
            known[input.source.0] = input.bytes.as_ref().map(|bytes| &bytes[..]);
        }
        known
    }

    /// Ends the current step of `count` bytes, and frees its buffers.
    pub(super) fn advance(&mut self, count: usize) {
        self.range.start += count as u64;
        self.inputs.iter_mut().for_each(|input| input.bytes = None);
    }

    /// Receives the next `count` bytes of each member, and verifies them.
    pub(super) async fn load_verified(&mut self, node: &Node, count: usize) -> Result<(), Failure> {
        loop {
            self.load(node, count).await?;
            if !self.drop_corrupt(node).await {
                return Ok(());
            }
        }
    }

    /// Fills `output` with the next bytes of the data block at `position`, whose group hashes are `hashes`.
    ///
    /// Verifying the result proves the inputs too, so they are hashed only to find the cause of a mismatch.
    pub(super) async fn decode(
        &mut self,
        node: &Node,
        position: usize,
        hashes: &[ChainingValue],
        output: &mut [u8],
    ) -> Result<(), Failure> {
        let start = self.range.start;
        loop {
            self.load(node, output.len()).await?;
            self.stripe.code.derive(&self.known(), &[position], &mut [&mut *output]);
            let file_offset = self.stripe.members[position].offset + start;
            let stored = &output[..self.stored(position, output.len())];
            if match_hashes(file_offset, stored, &hashes[groups_of(start)..]) {
                self.advance(output.len());
                return Ok(());
            }
            if !self.drop_corrupt(node).await {
                let what = format!("the parity does not yield the data at offset {start}");
                return Err(Failure::here(Code::Disk, what));
            }
        }
    }

    /// Receives the next `count` bytes of as many members as are needed.
    async fn load(&mut self, node: &Node, count: usize) -> Result<(), Failure> {
        loop {
            self.open_inputs(node).await?;
            let read = async |mut input: Input| {
                if input.bytes.is_some() {
                    return (input, Ok(()));
                }
                let mut bytes = node.buffers.take();
                bytes.clear();
                let read = match &mut input.range {
                    Some(range) => range.read(&mut bytes, count as u64).await,
                    None => Ok(()),
                };
                bytes.resize(count, 0);
                (Input { bytes: Some(bytes), ..input }, read)
            };
            for (input, read) in join_all(self.inputs.drain(..).map(read)).await {
                let Err(failure) = read else {
                    self.inputs.push(input);
                    continue;
                };
                // A datanode closes a read that has waited long for a slow reader, so it gets another chance.
                if input.range.as_ref().is_some_and(RemoteRange::has_progressed) {
                    self.spare.push_back(input.source);
                }
                self.note(failure);
            }
            if self.inputs.len() == self.needed {
                return Ok(());
            }
        }
    }

    /// Requests the remaining range from further members until enough are being read.
    async fn open_inputs(&mut self, node: &Node) -> Result<(), Failure> {
        while self.inputs.len() < self.needed {
            let chosen = self.choose()?;
            let stripe = &self.stripe;
            let purpose = self.purpose;
            let range = &self.range;
            let open = |source: &Source| {
                let read = stripe.read(*source, purpose);
                let range = range.start..range.end.min(read.block.length);
                async move {
                    if range.is_empty() { Ok(None) } else { read.open(node, range).await.map(Some) }
                }
            };
            let opened = join_all(chosen.iter().map(open)).await;
            for (source, opened) in chosen.into_iter().zip(opened) {
                match opened {
                    Ok(range) => self.inputs.push(Input { source, range, bytes: None }),
                    Err(failure) => self.note(failure),
                }
            }
        }
        Ok(())
    }

    /// Takes a spare replica for each missing input. No member is read twice.
    fn choose(&mut self) -> Result<Vec<Source>, Failure> {
        let mut chosen: Vec<Source> = Vec::new();
        while self.inputs.len() + chosen.len() < self.needed {
            let in_use = self.inputs.iter().map(|it| &it.source).chain(&chosen);
            let is_free = |(at, _): &Source| !in_use.clone().any(|(other, _)| other == at);
            let next = self.spare.iter().position(is_free).and_then(|at| self.spare.remove(at));
            let Some(next) = next else { return Err(self.too_few()) };
            chosen.push(next);
        }
        Ok(chosen)
    }

    /// Stops reading the members whose current bytes are wrong, and reports them. Returns whether there were any.
    async fn drop_corrupt(&mut self, node: &Node) -> bool {
        for input in std::mem::take(&mut self.inputs) {
            let verified = input.range.as_ref().zip(input.bytes.as_ref()).map(|(range, bytes)| {
                range.verify(&bytes[..self.stored(input.source.0, bytes.len())])
            });
            let Some(Err(failure)) = verified else {
                self.inputs.push(input);
                continue;
            };
            let member = self.stripe.block(input.source.0);
            warn!(block = %member.id, %failure, "a member of a stripe is corrupt");
            let report = ReportBadReplicaRequest {
                block_id: member.id.0,
                generation: member.generation.0,
                node_id: self.stripe.replica(input.source).id.0,
                what: failure.message.clone(),
            };
            namenode_calls::report_bad_replica(node, report).await;
            self.note(failure);
        }
        self.inputs.len() < self.needed
    }

    fn note(&mut self, failure: Failure) {
        debug!(%failure, "cannot read a member of a stripe");
        self.last_failure = Some(failure);
    }

    fn too_few(&self) -> Failure {
        let cause = self.last_failure.as_ref().map(|it| format!("; the last failure was {it}"));
        let what = format!("fewer than {} blocks of the stripe can be read", self.needed);
        Failure::here(Code::Disk, what + &cause.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::{LocatedStripe, NodeState};

    use super::*;
    use crate::stripe::tests::{located, replica, validated};

    const BLOCK_BYTES: u64 = 1 << 20;

    fn reader_of(stripe: LocatedStripe, lost: usize) -> StripeReader {
        let stripe = Arc::new(validated(stripe));
        StripeReader::new(&stripe, stripe.data_blocks, Some(lost), 0..BLOCK_BYTES, Purpose::Reader)
    }

    #[test]
    fn the_lost_member_is_not_read_even_if_it_has_a_preferred_replica() {
        let stripe = LocatedStripe { preferred: vec![1, 4], ..located(3, 2, BLOCK_BYTES) };
        assert_eq!(reader_of(stripe, 1).choose(), Ok(vec![(4, 0), (0, 0), (2, 0)]));
    }

    #[test]
    fn a_second_replica_of_a_member_is_used_only_to_replace_the_first() {
        let mut stripe = located(3, 3, BLOCK_BYTES);
        stripe.members[1].replicas.push(replica(9, NodeState::Live));
        for member in &mut stripe.members[2..] {
            member.replicas[0].state = NodeState::Suspect.into();
        }
        let mut reader = reader_of(stripe, 0);
        assert_eq!(reader.choose(), Ok(vec![(1, 0), (2, 0), (3, 0)]));
        // None of them became an input, as if all had failed to open.
        assert_eq!(reader.choose(), Ok(vec![(1, 1), (4, 0), (5, 0)]));
    }

    #[test]
    fn too_few_members_are_a_disk_failure_that_names_the_last_cause() {
        let mut stripe = located(2, 2, BLOCK_BYTES);
        stripe.members[1].replicas.push(replica(9, NodeState::Live));
        stripe.members[2].replicas.clear();
        stripe.members[3].replicas.clear();
        let mut reader = reader_of(stripe, 0);
        reader.note(Failure::here(Code::Checksum, "a corrupt member"));
        let failure = reader.choose().unwrap_err();
        // A client would take `Checksum` for a corrupt replica on this datanode.
        assert_eq!(failure.code, Code::Disk);
        assert!(failure.message.starts_with("fewer than 2 blocks"), "{failure}");
        assert!(failure.message.ends_with("a corrupt member"), "{failure}");
    }
}
