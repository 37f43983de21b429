//! The buffers of a Hadoop RPC connection, and their protection after a login.
//!
//! 3DES takes about 50 ms per MiB. So responses are encrypted in small pieces as the socket accepts them, and a large
//! request is decrypted on another thread.

use bytes::{Buf, BytesMut};
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::{digest, rpc};
use doldam_kerberos::{Unwrapper, Wrapper};
use doldam_runtime::tasks::run_blocking;

const READ_BYTES: usize = 8 << 10;
/// The most bytes that are encrypted or decrypted before other tasks get a turn.
const PIECE_BYTES: usize = 16 << 10;
/// AES is much faster, and the Java client derives its keys again for each piece.
const AES_PIECE_BYTES: usize = 64 << 10;
/// After this many bytes, two of a key's 64-bit blocks are equal with a probability of 1 in 500, which would reveal the
/// XOR of their texts.
const KEY_BYTES_MAX: u64 = 2 << 30;

/// The security layer of a login with `integrity` or `privacy`.
pub(super) enum Layer {
    Token(Box<digest::Layer>),
    Kerberos(Box<(Wrapper, Unwrapper)>),
    /// After a one-way Kerberos login. The client wraps no calls, and expects one response in each wrapped frame.
    Responses(Box<Wrapper>),
}

impl Layer {
    /// Returns how much of the queued `output` may be wrapped together.
    fn piece_bytes(&self, output: &[u8]) -> usize {
        match self {
            Self::Token(_) => PIECE_BYTES,
            Self::Kerberos(halves) => halves.0.message_bytes_max().clamp(1, AES_PIECE_BYTES),
            Self::Responses(_) => {
                output.first_chunk().map_or(0, |length| 4 + u32::from_be_bytes(*length) as usize)
            }
        }
    }

    fn wrap(&mut self, text: &[u8]) -> Vec<u8> {
        match self {
            Self::Token(layer) => layer.wrap(text),
            Self::Kerberos(halves) => halves.0.wrap(text),
            Self::Responses(wrapper) => wrapper.wrap(text),
        }
    }

    fn unwrap(&mut self, message: &[u8]) -> Result<Vec<u8>, Exception> {
        match self {
            Self::Token(layer) => Ok(layer.unwrap(message)?),
            Self::Kerberos(halves) => halves
                .1
                .unwrap(message)
                .map_err(|error| Exception::new(class::RPC_SERVER, error.to_string())),
            Self::Responses(_) => Ok(message.to_vec()),
        }
    }
}

/// The bytes that were received and not consumed yet, and those that are queued and not sent yet.
#[derive(Default)]
pub(super) struct Queues {
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
}

#[derive(Default)]
pub(super) struct Buffers {
    /// The frames of calls and responses.
    pub(super) plain: Queues,
    /// The wrapped frames, after a login.
    wrapped: Option<Queues>,
    layer: Option<Layer>,
    bytes_since_turn: usize,
}

impl Buffers {
    /// Protects all further traffic. The bytes that are already queued are sent as they are.
    pub(super) fn protect(&mut self, layer: Layer) {
        self.wrapped = Some(std::mem::take(&mut self.plain));
        self.layer = Some(layer);
    }

    pub(super) fn unread(&self) -> usize {
        self.plain.input.len() + self.wrapped.as_ref().map_or(0, |wrapped| wrapped.input.len())
    }

    pub(super) fn unsent(&self) -> usize {
        self.plain.output.len() + self.wrapped.as_ref().map_or(0, |wrapped| wrapped.output.len())
    }

    /// Whether the connection's keys must be replaced, by closing it.
    pub(super) fn is_worn_out(&self) -> bool {
        matches!(&self.layer, Some(Layer::Token(layer)) if layer.bytes_per_key() > KEY_BYTES_MAX)
    }

    pub(super) fn discard_input(&mut self) {
        for queues in self.wrapped.iter_mut().chain([&mut self.plain]) {
            queues.input = BytesMut::new();
        }
    }

    /// Returns the queues of the socket, with room for input and with the next output.
    pub(super) async fn for_socket(&mut self) -> &mut Queues {
        if let (Some(wrapped), Some(layer)) = (&mut self.wrapped, &mut self.layer)
            && wrapped.output.len() < PIECE_BYTES
            && let length @ 1.. = self.plain.output.len().min(layer.piece_bytes(&self.plain.output))
        {
            rpc::put_wrapped(layer.wrap(&self.plain.output[..length]).into(), &mut wrapped.output);
            self.plain.output.advance(length);
            self.take_turns(length).await;
        }
        for Queues { input, output } in self.wrapped.iter_mut().chain([&mut self.plain]) {
            for buffer in [input, output].into_iter().filter(|buffer| buffer.is_empty()) {
                // `capacity` does not count the consumed part of the allocation.
                if buffer.try_reclaim(8 * READ_BYTES + 1) {
                    *buffer = BytesMut::new();
                }
            }
        }
        let queues = self.wrapped.as_mut().unwrap_or(&mut self.plain);
        queues.input.reserve(READ_BYTES / 2);
        queues
    }

    /// Decrypts the next wrapped frame. Returns false if there is none.
    pub(super) async fn decrypt_next(&mut self) -> Result<bool, Exception> {
        let Some(wrapped) = &mut self.wrapped else { return Ok(false) };
        let message = if matches!(self.layer, Some(Layer::Responses(_))) {
            (!wrapped.input.is_empty()).then(|| wrapped.input.split().freeze())
        } else {
            rpc::take_wrapped(&mut wrapped.input)?
        };
        let Some(message) = message else { return Ok(false) };
        let mut layer = self.layer.take().expect("a login sets it");
        let length = message.len();
        let decrypt = move || (layer.unwrap(&message), layer);
        let (text, layer) = if length <= 4 * PIECE_BYTES {
            decrypt()
        } else {
            let Ok(decrypted) = run_blocking(decrypt).await else {
                return Err(Exception::new(class::RPC_SERVER, "the namenode is stopping"));
            };
            decrypted
        };
        self.layer = Some(layer);
        self.plain.input.extend_from_slice(&text?);
        self.take_turns(length).await;
        Ok(true)
    }

    async fn take_turns(&mut self, bytes: usize) {
        self.bytes_since_turn += bytes;
        if self.bytes_since_turn >= PIECE_BYTES {
            self.bytes_since_turn = 0;
            tokio::task::yield_now().await;
        }
    }
}
