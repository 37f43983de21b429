//! Reads an encrypted data directory as `docs/development/formats.md` specifies it, without the code that writes it.

use aes::Aes256;
use aes::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use ctr::Ctr64LE;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// The key of a data directory.
#[derive(Debug, Clone, Copy)]
pub struct Key([u8; 32]);

impl Key {
    /// Unwraps the key of the datanode with the UUID `node`.
    pub fn unwrap(machine_key: &[u8; 32], node: &[u8], wrapped: &[u8]) -> Option<Self> {
        let gcm = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, machine_key).ok()?);
        let nonce = Nonce::try_assume_unique_for_key(wrapped.get(..12)?).ok()?;
        let mut sealed = wrapped[12..].to_vec();
        Some(Self(
            (&*gcm.open_in_place(nonce, Aad::from(node), &mut sealed).ok()?).try_into().ok()?,
        ))
    }

    /// Returns the contents of the file `stored`, whose header has `header` bytes. `extents` are the start, the end and
    /// the nonce of the ranges for which a sidecar has the nonce.
    pub fn file(self, stored: &[u8], header: usize, extents: &[(usize, usize, u64)]) -> Vec<u8> {
        let Some((head, encrypted)) = stored.split_at_checked(header) else { return Vec::new() };
        let (salt, slots) = head.split_at(16);
        let key = blake3::keyed_hash(&self.0, &[&[1], salt].concat());
        let slots = slots.chunks(16).filter(|slot| slot[4..12] != [0; 8]);
        let slots = slots.filter(|slot| {
            blake3::hash(&[salt, &slot[..12]].concat()).as_bytes()[..4] == slot[12..]
        });
        let number =
            |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let from_slots =
            slots.map(|slot| (number(&slot[..4]) as usize, usize::MAX, number(&slot[4..12])));
        let mut plain = vec![0; encrypted.len()];
        for (start, end, nonce) in from_slots.chain(extents.iter().copied()) {
            let range = start.min(plain.len())..end.min(plain.len());
            plain[range.clone()].copy_from_slice(&encrypted[range.clone()]);
            match nonce {
                1 => plain[range].fill(0),
                _ => apply(key.as_bytes(), nonce, start, &mut plain[range]),
            }
        }
        plain
    }

    /// Decrypts the `bytes` of the pack whose name has this `number` and `salt`.
    pub fn record(self, number: u32, salt: u64, bytes: &mut [u8]) {
        let name = [&[2][..], &salt.to_le_bytes(), &number.to_le_bytes()].concat();
        apply(blake3::keyed_hash(&self.0, &name).as_bytes(), 0, 0, bytes);
    }
}

fn apply(key: &[u8; 32], nonce: u64, offset: usize, bytes: &mut [u8]) {
    let mut counter = [0; 16];
    counter[8..].copy_from_slice(&nonce.to_le_bytes());
    let mut stream = Ctr64LE::<Aes256>::new(key.into(), &counter.into());
    stream.seek(offset);
    stream.apply_keystream(bytes);
}
