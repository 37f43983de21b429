//! A Hadoop client that writes as HBase's log does: to all datanodes in parallel, with lease recovery after a failure.

use std::time::Duration;

use doldam_hadoop::wire;
use doldam_runtime::random::Random;
use tokio::time::sleep;

use super::{Actor, path_of};
use crate::hadoop_client::{Client, Error, FanOutWriter};
use crate::oracle::stream::Session;
use crate::simulation::Violation;
use crate::simulation::settings::pick;

/// Packet sizes around the limits of a checksum chunk, a checksum group, and a part of a large packet.
const SIZES: [u64; 8] = [1, 511, 512, 3000, 65_535, 65_536, 131_072, 200_000];

impl Actor<'_> {
    /// Writes a log, which may be empty or exceed its block size, and may then append to it through a pipeline.
    pub(super) async fn write_log(&self, client: &Client) -> Result<(), Violation> {
        let file = self.new_file();
        let Some(open) = self.create(client, file, false).await? else { return Ok(()) };
        let path = path_of(file);
        let file_id = open.writer.status().file_id;
        let mut session = open.session;
        let mut is_closed = false;
        if let Some(mut writer) =
            self.tolerate(&path, "connect", client.fan_out(&path, file_id).await)
        {
            let (mut written, is_shared) = (Ok(()), writer.connections.len() > 1);
            for _ in 0..self.chance.below(5) {
                written = self.write_edits(&mut writer, file, &mut session).await;
                if written.is_err() {
                    break;
                } else if self.one_in(3) {
                    self.read(client, file).await?;
                }
            }
            if self.tolerate(&path, "write in parallel", written).is_some() {
                let ended = if self.one_in(3) {
                    let on_all = session.bytes.len() as u64;
                    let died = self.die_in_a_packet(writer, file, &mut session).await;
                    // After the first flush, a reader may be shown the replica of the only datanode that responds.
                    if is_shared && on_all == 0 {
                        self.check_length(client, &path, on_all).await?;
                    }
                    died.map(|()| false)
                } else {
                    self.may_flush();
                    writer.close().await.map(|()| true)
                };
                is_closed = self.tolerate(&path, "close", ended) == Some(true);
            }
        }
        if is_closed {
            self.oracle(file, |oracle| oracle.done(&mut session, true));
        }
        if (is_closed || self.recover(client, file).await?.is_some())
            && self.one_in(3)
            && let Some(open) = self.append(client, file).await?
        {
            Box::pin(self.write_and_end(client, open)).await?;
        }
        Ok(())
    }

    /// Checks that the file, if it is still open, does not count bytes beyond those that are `on_all` datanodes.
    async fn check_length(
        &self,
        client: &Client,
        path: &str,
        on_all: u64,
    ) -> Result<(), Violation> {
        let Ok(Some(status)) = client.status(path).await else { return Ok(()) };
        let request = wire::PathRequest { path: path.to_owned() };
        let closed = client.call::<wire::BoolResponse>("isFileClosed", &request).await;
        if status.length > on_all && closed.is_ok_and(|closed| !closed.result) {
            let what =
                format!("{path} has {} bytes, but only {on_all} were sent to all", status.length);
            return Err(Violation::new("flushed bytes are on all datanodes", what));
        }
        Ok(())
    }

    /// Sends up to three packets, and waits for their acknowledgements.
    async fn write_edits(
        &self,
        writer: &mut FanOutWriter<'_>,
        file: usize,
        session: &mut Session,
    ) -> Result<(), Error> {
        let mut sync = false;
        for _ in 0..=self.chance.below(3) {
            sync = self.one_in(3);
            self.send_edit(writer, file, session, sync).await?;
        }
        writer.acknowledged().await?;
        self.tell(
            &path_of(file),
            format!("is acknowledged at {}, synced: {sync}", session.bytes.len()),
        );
        self.oracle(file, |oracle| oracle.done(session, sync));
        sleep(Duration::from_millis(pick(&self.chance, &[0, 0, 100, 1500]))).await;
        if self.one_in(3) { writer.heartbeat().await } else { Ok(()) }
    }

    async fn send_edit(
        &self,
        writer: &mut FanOutWriter<'_>,
        file: usize,
        session: &mut Session,
        sync: bool,
    ) -> Result<(), Error> {
        let bytes = self.new_bytes(pick(&self.chance, &SIZES));
        self.oracle(file, |oracle| oracle.writes(session, &bytes));
        self.may_flush();
        writer.send(&bytes, sync).await
    }

    /// Sends a packet to only one datanode, so that the replicas differ in length.
    async fn die_in_a_packet(
        &self,
        mut writer: FanOutWriter<'_>,
        file: usize,
        session: &mut Session,
    ) -> Result<(), Error> {
        let _others = writer.connections.split_off(1);
        self.send_edit(&mut writer, file, session, false).await?;
        sleep(Duration::from_millis(200)).await;
        self.tell(&path_of(file), "its writer is killed");
        self.world.mixed.writer_died();
        Ok(())
    }
}
