//! `text`: prints files, decompressing them if they are compressed.

use std::io::{self, BufRead, BufReader, Read, Write};

use bytes::{Buf, Bytes};
use doldam_client::Client;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::FrameDecoderError;
use ruzstd::decoding::errors::ReadFrameHeaderError::SkipFrame;
use tokio::sync::mpsc;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::raw_stdout;
use crate::session::Session;
use crate::tree::expansion::expand_files;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::{Outcomes, must_be_file};

/// The maximum number of chunks queued for the decompression thread.
const CHUNKS_WAITING_MAX: usize = 4;
/// The size of the decompression buffer.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of leading bytes that are used to detect the compression format.
const MAGIC_BYTES: u64 = 10;

/// Print files, decompressing gzip, zstd and deflate.
///
/// The format is detected from the first bytes of the file. Formats without a magic number are detected by name:
/// `*.deflate`, and Hadoop's `*.lz4` and `*.snappy`. Files compressed with bzip2, lz4 or snappy are rejected, and the
/// error names a program that can decompress them. All other files are printed unchanged.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam text /logs/2026-03-01.gz | grep error
  doldam text '/export/*.zst' | wc -l")]
pub(crate) struct TextArgs {
    /// Files or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,
}

/// Runs `text`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: TextArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand_files(&client, "read", &args.paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let printed = print(&client, &entry).await;
        outcomes.take(session, printed)?;
    }
    Ok(outcomes.exit_code())
}

async fn print(client: &Client, entry: &RemoteEntry) -> Result<(), CommandError> {
    must_be_file("read", entry)?;
    let failed = || CommandError::cluster("read", &entry.path);
    let mut reader = client.open(&entry.path).await.map_err(failed())?;
    let (chunks, receiver) = mpsc::channel(CHUNKS_WAITING_MAX);
    let stdout = raw_stdout().map_err(CommandError::Output)?;
    let path = entry.path.to_string();
    let unpacking = tokio::task::spawn_blocking(move || {
        decompress(&path, Chunks { receiver, chunk: Bytes::new() }, stdout)
    });
    let mut read = Ok(());
    loop {
        match reader.read_chunk().await {
            Ok(Some(chunk)) => {
                // The decompression thread has stopped, and returns the reason below.
                if chunks.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok(None) => break,
            Err(error) => {
                read = Err(failed()(error));
                break;
            }
        }
    }
    drop(chunks);
    let unpacked =
        unpacking.await.unwrap_or_else(|stopped| Err(Failure::Packed(io::Error::other(stopped))));
    read?;
    unpacked.map_err(|failure| match failure {
        Failure::Output(error) => CommandError::Output(error),
        Failure::Packed(error) => CommandError::request(
            format!("cannot decompress {}: {error}", entry.path),
            "print the raw bytes with `doldam cat`",
        ),
        Failure::Foreign { packer, next_step } => CommandError::request(
            format!("cannot decompress {}: it is compressed with {packer}", entry.path),
            next_step,
        ),
    })
}

/// Why a file could not be printed completely.
enum Failure {
    Output(io::Error),
    Packed(io::Error),
    /// The compression format is not supported, so another program must decompress the file.
    Foreign {
        packer: &'static str,
        next_step: &'static str,
    },
}

/// The compression format of a file.
enum CompressionFormat {
    Nothing,
    Gzip,
    Zstd,
    Deflate,
    Bzip2,
    Lz4,
    /// Hadoop's block compression format, with the name of the codec.
    Hadoop(&'static str),
}

impl CompressionFormat {
    /// Detects the format from the file's first bytes, `start`. Formats without a magic number are detected by the
    /// extension of `path`, as in HDFS.
    fn of(start: &[u8], path: &str) -> Self {
        // An empty file is not compressed, whatever its extension.
        let extension = path.rsplit_once('.').filter(|_| !start.is_empty());
        let extension = extension.map(|(_, extension)| extension);
        match (start, extension) {
            ([0x1f, 0x8b, ..], _) => Self::Gzip,
            // The second pattern is the magic number of a skippable frame.
            ([0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..], _) => Self::Zstd,
            ([0x04, 0x22, 0x4d, 0x18, ..], _) => Self::Lz4,
            // The block size digit is followed by the magic number of the first block, or by the end marker if the
            // stream is empty.
            ([b'B', b'Z', b'h', _, next @ ..], _)
                if next == b"1AY&SY" || next == b"\x17rE8P\x90" =>
            {
                Self::Bzip2
            }
            (_, Some("deflate")) => Self::Deflate,
            (_, Some("lz4")) => Self::Hadoop("lz4"),
            (_, Some("snappy")) => Self::Hadoop("snappy"),
            _ => Self::Nothing,
        }
    }
}

/// Copies `packed`, the content of the file at `path`, to `output`, decompressing it if it is compressed.
fn decompress(path: &str, mut packed: impl Read, output: impl Write) -> Result<(), Failure> {
    let mut start = Vec::new();
    packed.by_ref().take(MAGIC_BYTES).read_to_end(&mut start).map_err(Failure::Packed)?;
    let packing = CompressionFormat::of(&start, path);
    let packed =
        BufReader::with_capacity(BUFFER_BYTES, Read::chain(io::Cursor::new(start), packed));
    match packing {
        CompressionFormat::Nothing => copy(packed, output),
        CompressionFormat::Gzip => copy(MultiGzDecoder::new(packed), output),
        CompressionFormat::Zstd => decompress_zstd(packed, output),
        CompressionFormat::Deflate => decompress_deflate(packed, output),
        CompressionFormat::Bzip2 => Err(Failure::Foreign {
            packer: "bzip2",
            next_step: "decompress it in a pipe: `doldam cat FILE | bzip2 -d`",
        }),
        CompressionFormat::Lz4 => Err(Failure::Foreign {
            packer: "lz4",
            next_step: "decompress it in a pipe: `doldam cat FILE | lz4 -d`",
        }),
        CompressionFormat::Hadoop(packer) => Err(Failure::Foreign {
            packer,
            next_step: "download it with `doldam get`, and print it with `hadoop fs -text file:///DIR/FILE`",
        }),
    }
}

/// Decompresses one or more concatenated zlib streams.
fn decompress_deflate(mut packed: impl BufRead, mut output: impl Write) -> Result<(), Failure> {
    while !packed.fill_buf().map_err(Failure::Packed)?.is_empty() {
        copy(ZlibDecoder::new(&mut packed), &mut output)?;
    }
    Ok(())
}

/// Decompresses all frames, because `zstd` and `pzstd` may write several. Skippable frames, which hold lengths or an
/// index, are ignored.
fn decompress_zstd(mut packed: impl BufRead, mut output: impl Write) -> Result<(), Failure> {
    while !packed.fill_buf().map_err(Failure::Packed)?.is_empty() {
        let length: u64 = match StreamingDecoder::new(&mut packed) {
            Ok(frame) => {
                copy(frame, &mut output)?;
                continue;
            }
            Err(FrameDecoderError::ReadFrameHeaderError(SkipFrame { length, .. })) => length.into(),
            Err(error) => return Err(Failure::Packed(io::Error::other(error))),
        };
        let skipped = io::copy(&mut packed.by_ref().take(length), &mut io::sink());
        if skipped.map_err(Failure::Packed)? < length {
            return Err(Failure::Packed(io::ErrorKind::UnexpectedEof.into()));
        }
    }
    Ok(())
}

fn copy(mut from: impl Read, mut to: impl Write) -> Result<(), Failure> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(bytes) => to.write_all(&buffer[..bytes]).map_err(Failure::Output)?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Failure::Packed(error)),
        }
    }
}

/// A blocking reader over the chunks that arrive from the cluster, for the decompression thread.
struct Chunks {
    receiver: mpsc::Receiver<Bytes>,
    chunk: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.receiver.blocking_recv() {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let bytes = self.chunk.len().min(buffer.len());
        self.chunk.copy_to_slice(&mut buffer[..bytes]);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::{GzEncoder, ZlibEncoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn unpacked(packed: &[u8]) -> Option<Vec<u8>> {
        unpacked_from("/a", packed)
    }

    fn unpacked_from(path: &str, packed: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        decompress(path, packed, &mut output).ok().map(|()| output)
    }

    #[test]
    fn gzip_and_zstd_are_detected_by_their_magic_bytes() {
        let content: Vec<u8> = (0..=250).cycle().take(3 * BUFFER_BYTES).collect();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&content).unwrap();
        let gzip = gzip.finish().unwrap();
        let zstd = compress_to_vec(&content[..], CompressionLevel::Fastest);
        let twice = content.repeat(2);
        assert!(unpacked(&gzip).unwrap() == content);
        assert!(unpacked(&gzip.repeat(2)).unwrap() == twice, "several members are one file");
        assert!(unpacked(&zstd).unwrap() == content);
        assert!(unpacked(&zstd.repeat(2)).unwrap() == twice);
        // A skippable frame before the data, as `pzstd` writes it.
        let sized = [&b"P*M\x18\x04\0\0\0size"[..], &zstd].concat();
        assert!(unpacked(&sized.repeat(2)).unwrap() == twice, "not all frames have content");
        assert!(unpacked(&sized[..10]).is_none());
        assert!(unpacked(&content).unwrap() == content);
        assert_eq!(unpacked(b"").unwrap(), b"");
        assert_eq!(unpacked(b"\x1f").unwrap(), b"\x1f");
        assert!(unpacked(&gzip[..gzip.len() / 2]).is_none(), "a part is an error");
        assert!(unpacked(&zstd[..zstd.len() / 2]).is_none());
    }

    #[test]
    fn formats_without_magic_bytes_are_detected_by_their_extension() {
        let mut deflate = ZlibEncoder::new(Vec::new(), Compression::fast());
        deflate.write_all(b"text").unwrap();
        let deflate = deflate.finish().unwrap();
        assert_eq!(unpacked_from("/a.deflate", &deflate).unwrap(), b"text");
        assert_eq!(unpacked_from("/a.deflate", &deflate.repeat(2)).unwrap(), b"texttext");
        assert!(unpacked_from("/a.deflate", &deflate[..6]).is_none(), "a part is an error");
        assert!(unpacked(&deflate).unwrap() == deflate);
        for path in ["/a.lz4", "/a.snappy"] {
            assert!(unpacked_from(path, b"\0\0\0\x04\0\0\0\x06").is_none(), "{path}");
            assert_eq!(unpacked_from(path, b"").unwrap(), b"");
        }
    }

    #[test]
    fn bzip2_is_distinguished_from_text_with_the_same_prefix() {
        assert!(unpacked(b"BZh91AY&SY\0\0").is_none());
        assert!(unpacked(b"BZh9\x17rE8P\x90\0\0\0\0").is_none(), "nothing, packed");
        assert_eq!(unpacked(b"BZh9 is a name").unwrap(), b"BZh9 is a name");
    }
}
