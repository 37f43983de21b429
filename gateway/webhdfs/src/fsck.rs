//! `/fsck`: the report that `hdfs fsck` prints. The tool derives its exit code from the end of the last line.

mod summary;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use doldam_client::{BlockHealth, BlockId, Client, ClientError, FsckBlock, FsckFile, StripeState};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use tokio::time::timeout;

use self::summary::Summary;
use crate::error::Error;
use crate::namenode::invoke;
use crate::parameters::Parameters;
use crate::{Server, authentication};

/// `hdfs fsck` times out after a minute without output.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// The options that Doldam does not have, with the next step for each.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("move", "copy what is readable with `doldam get`, and then use -delete"),
    ("blockid", "use `doldam explain PATH` or `doldam admin repair`"),
];

pub(crate) async fn respond(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (mut parts, _) = request.into_parts();
    let response = match Box::pin(start(&server, &mut parts)).await {
        Ok(body) => ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response(),
        Err(error) => error.into_response(),
    };
    server.web.finish_response(&parts, response)
}

async fn start(server: &Server, parts: &mut Parts) -> Result<Body, Error> {
    let parameters = Parameters::parse(parts.uri.query().unwrap_or_default())?;
    let deletes = parameters.text("delete").is_some();
    server.web.check_origin(parts, deletes)?;
    authentication::authenticate(&server.web, parts, "/fsck").await?;
    // With Kerberos, the tool first sends the same URL with this method, only to log in.
    if parts.method == Method::OPTIONS {
        return Ok(Body::empty());
    }
    if deletes && server.read_only {
        return Err(Error::new(
            class::ACCESS_CONTROL,
            "Permission denied: this server is read-only",
        ));
    }
    let (user, client) =
        authentication::act_as(&server.web.client_for(parts).await?, parts, &parameters)?;
    let path = parameters.text("path").unwrap_or("/").to_owned();
    let path = doldam_client::FsPath::parse(&path)
        .map_err(|bad| Error::invalid_parameter("path", bad))?
        .to_string();
    let first = format!("FSCK started by {user} for path {path}\n");
    if let Some((name, next_step)) =
        UNSUPPORTED.iter().find(|(name, _)| parameters.text(name).is_some())
    {
        return Ok(format!(
            "{first}{}",
            failed(&path, &format!("-{name} is not supported; {next_step}"))
        )
        .into());
    }
    let files = client.fsck_with_placement(&path, false);
    let check = Check { client, path, parameters, files, summary: Summary::default() };
    let rest = stream::unfold(Some(check), |check| async {
        let mut check = check?;
        Some(match check.next().await {
            Ok(Some(lines)) => (lines, Some(check)),
            Ok(None) => (check.end().await, None),
            Err(error) if error.is_not_found() => {
                (format!("\n\nPath '{}' does not exist\n", check.path), None)
            }
            Err(error) => (failed(&check.path, &Error::from(error).exception.message), None),
        })
    });
    let lines = with_keep_alive(stream::iter([first]).chain(rest).boxed());
    Ok(Body::from_stream(lines.map(Ok::<_, Infallible>)))
}

/// Adds an empty line after each [`KEEP_ALIVE`] without output, as in a long run of healthy files. Each item must end
/// a line, and the stream must end immediately after its last item.
fn with_keep_alive(lines: BoxStream<'static, String>) -> impl Stream<Item = String> {
    stream::unfold(lines, |mut lines| async {
        let next = timeout(KEEP_ALIVE, lines.next()).await;
        Some((next.unwrap_or_else(|_| Some("\n".to_owned()))?, lines))
    })
}

fn failed(path: &str, why: &str) -> String {
    format!("{why}\n\n\nFsck on path '{path}' FAILED\n")
}

/// Returns the blocks of a file that parity protects.
fn coded_blocks(file: &FsckFile) -> BTreeSet<BlockId> {
    let stripes =
        file.erasure.iter().flat_map(|it| &it.stripes).filter(|it| it.state >= StripeState::Sealed);
    let held = stripes
        .flat_map(|it| it.members.iter().map(|member| member.id).chain(it.split_blocks.clone()));
    let held: BTreeSet<BlockId> = held.collect();
    file.blocks.iter().map(|block| block.id).filter(|id| held.contains(id)).collect()
}

/// Whether a block is readable but has too few replicas.
fn lacks_replicas(block: &FsckBlock, replication: u32) -> bool {
    !matches!(block.health, BlockHealth::Healthy | BlockHealth::Missing) && block.live < replication
}

/// A check in progress.
struct Check {
    client: Client,
    path: String,
    parameters: Parameters,
    files: BoxStream<'static, Result<FsckFile, ClientError>>,
    summary: Summary,
}

impl Check {
    fn has(&self, option: &'static str) -> bool {
        self.parameters.text(option).is_some()
    }

    /// Returns the lines about the next file that has any.
    async fn next(&mut self) -> Result<Option<String>, ClientError> {
        while let Some(file) = self.files.next().await.transpose()? {
            self.summary.add(&file);
            let mut lines = self.describe(&file);
            if self.has("delete") && file.health == BlockHealth::Missing {
                // The blocks may only be on datanodes that are down, so the file stays recoverable.
                let moved = self.client.trash(&file.path, false).await?;
                lines += &format!("{}: moved to {moved}\n", file.path);
            }
            if !lines.is_empty() {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }

    fn describe(&self, file: &FsckFile) -> String {
        let coded = coded_blocks(file);
        let (path, mut lines) = (&file.path, String::new());
        let missing = file.blocks.iter().filter(|block| block.health == BlockHealth::Missing);
        if self.has("listcorruptfileblocks") {
            return missing.map(|block| format!("blk_{}\t{path}\n", block.id.0)).collect();
        }
        // Writing to a string cannot fail.
        if self.has("files") {
            let bytes = file.length;
            let replication = file.replication;
            let blocks = file.block_count;
            let state = if file.health == BlockHealth::Healthy { " OK" } else { "" };
            let mut stripes = file.erasure.iter().flat_map(|it| &it.stripes);
            let stored = match stripes.find(|it| it.state >= StripeState::Sealed) {
                Some(stripe) => format!(
                    "erasure-coded: policy={}-1024k",
                    stripe.scheme.to_string().to_uppercase()
                ),
                None => format!("replicated: replication={replication}"),
            };
            _ = writeln!(lines, "{path} {bytes} bytes, {stored}, {blocks} block(s): {state}");
        }
        let replicated = file.blocks.iter().filter(|block| !coded.contains(&block.id));
        for block in replicated.filter(|block| lacks_replicas(block, file.replication)) {
            let name = self.name(block);
            let wanted = file.replication;
            let live = block.live;
            _ = writeln!(
                lines,
                "{path}:  Under replicated {name}. Target Replicas is {wanted} but found {live} live replica(s)."
            );
        }
        if file.health == BlockHealth::Missing {
            _ = writeln!(lines, "{path}: MISSING {} blocks", missing.count());
        }
        for block in file.blocks.iter().filter(|_| self.has("files") && self.has("blocks")) {
            let state = if block.health == BlockHealth::Missing {
                "MISSING!".to_owned()
            } else {
                format!("Live_repl={}", block.live)
            };
            _ = writeln!(
                lines,
                "{}. {} {state}{}",
                block.index,
                self.name(block),
                self.locations(block)
            );
        }
        lines
    }

    fn name(&self, block: &FsckBlock) -> String {
        format!("BP-{}:blk_{}_{}", self.client.cluster_id(), block.id.0, block.generation.0)
    }

    fn locations(&self, block: &FsckBlock) -> String {
        if !self.has("locations") && !self.has("racks") {
            return String::new();
        }
        let location = |node: &doldam_client::NodeAddress| {
            if self.has("racks") {
                format!("{}/{}", node.rack, node.address)
            } else {
                format!("DatanodeInfoWithStorage[{},DS-{},DISK]", node.address, node.id.0)
            }
        };
        format!("  [{}]", block.replicas.iter().map(location).collect::<Vec<_>>().join(", "))
    }

    async fn end(self) -> String {
        let path = &self.path;
        if self.has("listcorruptfileblocks") {
            let more = if self.summary.is_healthy() { "" } else { "more " };
            return format!("\n\nThe filesystem under path '{path}' has no {more}CORRUPT files\n");
        }
        let read = doldam_client::HadoopCallKind::Read;
        // The figures that the user may not read are left out.
        let request = wire::PathRequest { path: path.clone() };
        let content: Option<wire::ContentSummaryResponse> =
            invoke(&self.client, read, "getContentSummary", request).await.ok();
        let request = wire::DatanodeReportRequest {
            selection: wire::datanode_report_request::Selection::Live.into(),
        };
        let nodes: Option<wire::DatanodeReportResponse> =
            invoke(&self.client, read, "getDatanodeReport", request).await.ok();
        let directories = content.map(|content| content.summary.directories);
        let datanodes = nodes.as_ref().map(|nodes| nodes.datanodes.as_slice());
        self.summary.text(path, directories, datanodes, self.client.default_replication())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_silence_is_filled_with_empty_lines_and_loses_no_output() {
        let lines = stream::iter([(0, "first\n"), (50, "last\n")]).then(async |(secs, line)| {
            tokio::time::sleep(Duration::from_secs(secs)).await;
            line.to_owned()
        });
        assert_eq!(with_keep_alive(lines.boxed()).collect::<String>().await, "first\n\n\nlast\n");
    }
}
