//! The AES encryption types of RFC 3962 and RFC 8009. A [`Key`] is only used to derive [`UsageKeys`] for one purpose.

use std::fmt;

use aes::cipher::{Array, BlockCipherEncrypt, InnerIvInit, KeyInit};
use aes::{Aes128, Aes256};
use cts::{CbcCs3, Decrypt, Encrypt};
use hmac::{Hmac, Mac as _};
use ring::hmac::{HMAC_SHA256, HMAC_SHA384};
use sha1::Sha1;
use subtle::ConstantTimeEq;

use crate::error::{Error, ensure, refusal};

pub(crate) const BLOCK: usize = 16;

/// A supported encryption type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cipher {
    /// `aes128-cts-hmac-sha1-96`
    Aes128Sha1 = 17,
    /// `aes256-cts-hmac-sha1-96`
    Aes256Sha1 = 18,
    /// `aes128-cts-hmac-sha256-128`
    Aes128Sha256 = 19,
    /// `aes256-cts-hmac-sha384-192`
    Aes256Sha384 = 20,
}

impl Cipher {
    /// All supported types.
    pub const ALL: [Self; 4] =
        [Self::Aes128Sha1, Self::Aes256Sha1, Self::Aes128Sha256, Self::Aes256Sha384];

    /// Looks up the number `etype`. An error says that `subject` uses it.
    pub(crate) fn from_etype(etype: i64, subject: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|it| *it as i64 == etype).ok_or_else(|| {
            let name = match etype {
                1..=3 => "DES",
                16 => "des3-cbc-sha1",
                23 | 24 => "RC4, arcfour-hmac",
                25 | 26 => "Camellia",
                _ => "unknown",
            };
            refusal!(
                Cipher,
                "{subject} uses the unsupported encryption type {etype} ({name}): enable AES for the service in \
                 the KDC, and in the client's krb5.conf"
            )
        })
    }

    fn key_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes128Sha256 => 16,
            Self::Aes256Sha1 | Self::Aes256Sha384 => 32,
        }
    }

    fn mac_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => 12,
            Self::Aes128Sha256 => 16,
            Self::Aes256Sha384 => 24,
        }
    }

    fn hmac(self, key: &[u8]) -> Mac {
        let sha2 = |algorithm| Mac::Sha2(Box::new(ring::hmac::Key::new(algorithm, key)));
        match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => {
                Mac::Sha1(Box::new(Hmac::new_from_slice(key).expect("HMAC takes any key")))
            }
            Self::Aes128Sha256 => sha2(HMAC_SHA256),
            Self::Aes256Sha384 => sha2(HMAC_SHA384),
        }
    }

    fn is_sha1(self) -> bool {
        matches!(self, Self::Aes128Sha1 | Self::Aes256Sha1)
    }
}

impl fmt::Display for Cipher {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Aes128Sha1 => "aes128-cts-hmac-sha1-96",
            Self::Aes256Sha1 => "aes256-cts-hmac-sha1-96",
            Self::Aes128Sha256 => "aes128-cts-hmac-sha256-128",
            Self::Aes256Sha384 => "aes256-cts-hmac-sha384-192",
        })
    }
}

/// Key usage numbers, from RFC 4120 section 7.5.1 and RFC 4121 section 2.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Usage {
    Ticket = 2,
    Authenticator = 11,
    Reply = 12,
    AcceptorSeal = 22,
    InitiatorSeal = 24,
}

#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) cipher: Cipher,
    bytes: Vec<u8>,
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Key").field("cipher", &self.cipher).finish_non_exhaustive()
    }
}

impl Key {
    pub(crate) fn new(cipher: Cipher, bytes: &[u8]) -> Result<Self, Error> {
        let length = bytes.len();
        ensure!(length == cipher.key_bytes(), Malformed, "invalid {cipher} key of {length} bytes");
        Ok(Self { cipher, bytes: bytes.to_vec() })
    }

    pub(crate) fn from_random(cipher: Cipher, random: [u8; 32]) -> Self {
        Self { cipher, bytes: random[..cipher.key_bytes()].to_vec() }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn for_usage(&self, usage: Usage) -> UsageKeys {
        let cipher = self.cipher;
        let derive = |purpose, length| self.derive(&[0, 0, 0, usage as u8, purpose], length);
        let mac_key_bytes = if cipher.is_sha1() { cipher.key_bytes() } else { cipher.mac_bytes() };
        UsageKeys {
            cipher,
            encryption: Aes::new(&derive(0xaa, cipher.key_bytes())),
            integrity: cipher.hmac(&derive(0x55, mac_key_bytes)),
            checksum: cipher.hmac(&derive(0x99, mac_key_bytes)),
        }
    }

    /// `DK` of RFC 3961 section 5.1, or `KDF-HMAC-SHA2` of RFC 8009 section 3.
    pub(crate) fn derive(&self, label: &[u8], length: usize) -> Vec<u8> {
        if self.cipher.is_sha1() {
            let aes = Aes::new(&self.bytes);
            let first = aes.encrypt_block(fold(label));
            return [first, aes.encrypt_block(first)].as_flattened()[..length].to_vec();
        }
        let bits = (length as u32 * 8).to_be_bytes();
        self.cipher.hmac(&self.bytes).sign(&[&[0, 0, 0, 1], label, &[0], &bits], length)
    }
}

/// The 128-fold of RFC 3961 section 5.1: repeats `label`, rotated by 13 more bits each time, until it fills whole
/// blocks, and adds those with end-around carry.
pub(crate) fn fold(label: &[u8]) -> [u8; BLOCK] {
    let bits = label.len() * 8;
    let mut sum = 0_u128;
    let mut position = 0;
    loop {
        let mut block = 0_u128;
        for _ in 0..u128::BITS {
            let source = (position + bits - (position / bits * 13) % bits) % bits;
            block = (block << 1) | u128::from((label[source / 8] >> (7 - source % 8)) & 1);
            position += 1;
        }
        let (low, carry) = sum.overflowing_add(block);
        sum = low + u128::from(carry);
        if position % bits == 0 {
            return sum.to_be_bytes();
        }
    }
}

#[derive(Debug)]
enum Mac {
    /// `ring` computes SHA-1 without the processor's instructions for it.
    Sha1(Box<Hmac<Sha1>>),
    Sha2(Box<ring::hmac::Key>),
}

impl Mac {
    /// Returns the first `length` bytes of the tag of the concatenated `parts`.
    fn sign(&self, parts: &[&[u8]], length: usize) -> Vec<u8> {
        match self {
            Self::Sha1(key) => {
                let context = parts.iter().fold(Hmac::clone(key), Hmac::chain_update);
                context.finalize().as_bytes()[..length].to_vec()
            }
            Self::Sha2(key) => {
                let mut context = ring::hmac::Context::with_key(key);
                for part in parts {
                    context.update(part);
                }
                context.sign().as_ref()[..length].to_vec()
            }
        }
    }
}

/// Derives up to 32 bytes from `seed`. The results for different labels are independent.
pub(crate) fn expand<const N: usize>(seed: &[u8], label: impl AsRef<[u8]>) -> [u8; N] {
    let tag = ring::hmac::sign(&ring::hmac::Key::new(HMAC_SHA256, seed), label.as_ref());
    *tag.as_ref().first_chunk().expect("at most 32 bytes are requested")
}

#[derive(Debug)]
pub(crate) enum Aes {
    Short(Box<Aes128>),
    Long(Box<Aes256>),
}

impl Aes {
    pub(crate) fn new(key: &[u8]) -> Self {
        let short = Aes128::new_from_slice(key).map(|aes| Self::Short(Box::new(aes)));
        let long = |_| Aes256::new_from_slice(key).map(|aes| Self::Long(Box::new(aes)));
        short.or_else(long).expect("a key has 16 or 32 bytes")
    }

    fn encrypt_block(&self, block: [u8; BLOCK]) -> [u8; BLOCK] {
        let mut block = aes::Block::from(block);
        match self {
            Self::Short(aes) => aes.encrypt_block(&mut block),
            Self::Long(aes) => aes.encrypt_block(&mut block),
        }
        block.into()
    }

    /// Encrypts with ciphertext stealing. `cts` 0.7 encrypts a lone block twice, but no Kerberos message is that short.
    pub(crate) fn encrypt(&self, data: &mut [u8]) {
        let result = match self {
            Self::Short(aes) => CbcCs3::inner_iv_init(&**aes, &Array::default()).encrypt(data),
            Self::Long(aes) => CbcCs3::inner_iv_init(&**aes, &Array::default()).encrypt(data),
        };
        assert!(result.is_ok() && data.len() > BLOCK, "a message follows the confounder");
    }

    pub(crate) fn decrypt(&self, data: &mut [u8]) {
        let result = match self {
            Self::Short(aes) => CbcCs3::inner_iv_init(&**aes, &Array::default()).decrypt(data),
            Self::Long(aes) => CbcCs3::inner_iv_init(&**aes, &Array::default()).decrypt(data),
        };
        assert!(result.is_ok() && data.len() > BLOCK, "a message follows the confounder");
    }
}

/// The keys that RFC 3961 calls Ke, Ki and Kc.
#[derive(Debug)]
pub(crate) struct UsageKeys {
    cipher: Cipher,
    encryption: Aes,
    integrity: Mac,
    checksum: Mac,
}

impl UsageKeys {
    pub(crate) fn mac_bytes(&self) -> usize {
        self.cipher.mac_bytes()
    }

    /// Encrypts the concatenation of `parts`. The confounder must be secret, and unique for this key.
    pub(crate) fn encrypt(&self, confounder: [u8; BLOCK], parts: &[&[u8]]) -> Vec<u8> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let mut data = Vec::with_capacity(BLOCK + length + self.mac_bytes());
        data.extend(confounder);
        for part in parts {
            data.extend_from_slice(part);
        }
        // The SHA-1 types authenticate the plaintext, and the others the IV and the ciphertext.
        let sign = |parts: &[&[u8]]| self.integrity.sign(parts, self.mac_bytes());
        let tag = self.cipher.is_sha1().then(|| sign(&[&data]));
        self.encryption.encrypt(&mut data);
        data.extend(tag.unwrap_or_else(|| sign(&[&[0; BLOCK], &data])));
        data
    }

    pub(crate) fn decrypt(&self, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        ensure!(
            sealed.len() > BLOCK + self.mac_bytes(),
            Malformed,
            "an encrypted Kerberos message is too short"
        );
        let (ciphertext, mac) = sealed.split_at(sealed.len() - self.mac_bytes());
        let mut data = ciphertext.to_vec();
        if self.cipher.is_sha1() {
            self.encryption.decrypt(&mut data);
            self.verify(&self.integrity, &[&data], mac)?;
        } else {
            self.verify(&self.integrity, &[&[0; BLOCK], &data], mac)?;
            self.encryption.decrypt(&mut data);
        }
        data.drain(..BLOCK);
        Ok(data)
    }

    pub(crate) fn checksum(&self, parts: &[&[u8]]) -> Vec<u8> {
        self.checksum.sign(parts, self.mac_bytes())
    }

    pub(crate) fn verify_checksum(&self, parts: &[&[u8]], mac: &[u8]) -> Result<(), Error> {
        self.verify(&self.checksum, parts, mac)
    }

    fn verify(&self, key: &Mac, parts: &[&[u8]], mac: &[u8]) -> Result<(), Error> {
        ensure!(
            key.sign(parts, self.mac_bytes()).ct_eq(mac).into(),
            Integrity,
            "a Kerberos message failed its integrity check: it was altered, or made with another key"
        );
        Ok(())
    }
}
