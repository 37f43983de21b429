//! The store's header: redb's own header, followed by a sequence number, the file length and a checksum. No I/O.
//!
//! It is the only live data that is overwritten in place, so there are two copies: the first sector of the checksum
//! file and the first sector of the database. They are written one after the other, with a sync after each. A crash
//! therefore tears at most one, and a damaged copy never brings back an older acknowledged state.

/// Length of redb's header. redb does not use the rest of its first page.
pub(super) const REDB_HEADER_BYTES: usize = 320;
/// The length of one copy of the header, which is one sector.
pub(super) const COPY_BYTES: usize = 512;

const MAGIC: [u8; 8] = *b"DLDH\x01\0\0\0";
const REDB_MAGIC: [u8; 4] = *b"redb";
const SEQUENCE_AT: usize = REDB_HEADER_BYTES + MAGIC.len();
const LENGTH_AT: usize = SEQUENCE_AT + 8;
const CHECKSUM_AT: usize = COPY_BYTES - 4;

/// One encoded copy of the header.
pub(super) type Sector = [u8; COPY_BYTES];

/// A decoded copy of the store's header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) redb: [u8; REDB_HEADER_BYTES],
    /// Incremented each time the header is written.
    pub(super) sequence: u64,
    /// The minimum length of the database file. Without it, redb would mistake a truncated file for one that it had
    /// shrunk.
    pub(super) length_min: u64,
}

impl Header {
    /// Returns the initial header for a database file of `length` bytes that starts with `sector`.
    pub(super) fn adopt(sector: &Sector, length: u64) -> Self {
        Self::decode(sector).unwrap_or_else(|| Self {
            redb: redb_part(sector),
            sequence: 0,
            length_min: length,
        })
    }

    pub(super) fn encode(&self) -> Sector {
        let mut sector = [0; COPY_BYTES];
        sector[..REDB_HEADER_BYTES].copy_from_slice(&self.redb);
        sector[REDB_HEADER_BYTES..SEQUENCE_AT].copy_from_slice(&MAGIC);
        sector[SEQUENCE_AT..LENGTH_AT].copy_from_slice(&self.sequence.to_le_bytes());
        sector[LENGTH_AT..LENGTH_AT + 8].copy_from_slice(&self.length_min.to_le_bytes());
        let checksum = crc32c::crc32c(&sector[..CHECKSUM_AT]);
        sector[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        sector
    }

    fn decode(sector: &Sector) -> Option<Self> {
        let checksum = crc32c::crc32c(&sector[..CHECKSUM_AT]).to_le_bytes();
        let is_valid =
            sector[REDB_HEADER_BYTES..SEQUENCE_AT] == MAGIC && sector[CHECKSUM_AT..] == checksum;
        let number = |at: usize| u64::from_le_bytes(sector.as_chunks::<8>().0[at / 8]);
        is_valid.then(|| Self {
            redb: redb_part(sector),
            sequence: number(SEQUENCE_AT),
            length_min: number(LENGTH_AT),
        })
    }
}

fn redb_part(sector: &Sector) -> [u8; REDB_HEADER_BYTES] {
    std::array::from_fn(|at| sector[at])
}

/// The file that holds a copy of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location {
    Checksums,
    Tables,
}

/// The result of choosing between the two copies of the header.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Chosen {
    pub(super) header: Header,
    /// The copy that `header` was read from.
    pub(super) source: Location,
    /// Whether the other copy fails its checksum.
    pub(super) other_is_damaged: bool,
}

/// Chooses the newest valid copy, or returns why neither can be trusted.
pub(super) fn choose(in_checksums: &Sector, in_tables: &Sector) -> Result<Chosen, &'static str> {
    const UNRELATED: &str = "the file and its checksum file are not from the same point in time";
    let chosen = |header, source, other_is_damaged| Ok(Chosen { header, source, other_is_damaged });
    match (Header::decode(in_checksums), Header::decode(in_tables)) {
        (Some(first), Some(second)) => {
            if first == second || first.sequence.checked_sub(second.sequence) == Some(1) {
                chosen(first, Location::Checksums, false)
            } else if second.sequence.checked_sub(first.sequence) == Some(1) {
                chosen(second, Location::Tables, false)
            } else {
                Err(UNRELATED)
            }
        }
        (Some(first), None) => {
            // A database that has not been opened since its migration has only redb's header.
            let is_plain = in_tables.starts_with(&REDB_MAGIC)
                && in_tables[REDB_HEADER_BYTES..].iter().all(|byte| *byte == 0);
            if is_plain && first.redb != redb_part(in_tables) {
                return Err(UNRELATED);
            }
            chosen(first, Location::Checksums, !is_plain)
        }
        (None, Some(second)) => chosen(second, Location::Tables, true),
        (None, None) => Err("neither copy of the header matches its checksum"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(sequence: u64) -> Header {
        let mut redb = [sequence as u8; REDB_HEADER_BYTES];
        redb[..4].copy_from_slice(&REDB_MAGIC);
        Header { redb, sequence, length_min: 8192 }
    }

    #[test]
    fn a_flipped_bit_in_one_copy_selects_the_other_and_in_both_is_refused() {
        let good = header(7).encode();
        for bit in 0..COPY_BYTES * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            let from = |source| Ok(Chosen { header: header(7), source, other_is_damaged: true });
            assert_eq!(choose(&bad, &good), from(Location::Tables), "bit {bit}");
            assert_eq!(choose(&good, &bad), from(Location::Checksums), "bit {bit}");
            assert!(choose(&bad, &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn copies_may_differ_by_one_version_only() {
        let newest = |first: u64, second: u64| {
            choose(&header(first).encode(), &header(second).encode()).ok().map(|it| it.header)
        };
        assert_eq!(newest(8, 7), Some(header(8)));
        assert_eq!(newest(7, 8), Some(header(8)));
        assert_eq!(newest(9, 7), None);
        assert_eq!(newest(7, 9), None);
        let other_store = Header { sequence: 7, ..header(3) };
        assert!(choose(&header(7).encode(), &other_store.encode()).is_err());
    }

    #[test]
    fn a_plain_redb_header_must_be_the_one_that_was_migrated() {
        let mut plain = [0; COPY_BYTES];
        plain[..REDB_HEADER_BYTES].copy_from_slice(&header(5).redb);
        let migrated = Header::adopt(&plain, 8192).encode();
        assert!(!choose(&migrated, &plain).unwrap().other_is_damaged);
        assert!(choose(&header(6).encode(), &plain).is_err());
    }
}
