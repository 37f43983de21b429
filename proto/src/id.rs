//! Identifiers. Each has its own type, so that a block id cannot be mistaken for an inode id.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(formatter)
            }
        }
    };
}

number_id! {
    /// The id of a file or directory, which is never reused. 1 is the root directory, and 0 means none.
    InodeId(u64)
}
number_id! {
    /// The id of a block, which is never reused. 0 means none.
    BlockId(u64)
}
number_id! {
    /// A generation stamp, which increases with each attempt to write a block. A replica with an older stamp is stale.
    Generation(u64)
}
number_id! {
    /// The short id of a datanode. The namenode assigns it at the first registration and never reuses it. 0 means none.
    NodeId(u32)
}
number_id! {
    /// The position of a command in the journal (edit log), counted from 1 without gaps. 0 precedes the first command.
    JournalIndex(u64)
}
number_id! {
    /// Identifies one run of a lone namenode, or one period of leadership. Epochs increase, and datanodes reject
    /// commands from another epoch.
    Epoch(u64)
}

impl JournalIndex {
    /// Returns the next index.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The inode id of the root directory.
pub const ROOT_INODE: InodeId = InodeId(1);

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// Reads the id from `bytes`. Returns `None` unless there are exactly 16 bytes.
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self)
            }

            /// Returns the id as bytes for a protobuf field.
            pub fn to_bytes(self) -> bytes::Bytes {
                bytes::Bytes::copy_from_slice(&self.0)
            }

            /// Parses the 32 hexadecimal digits that [`Display`](fmt::Display) prints.
            pub fn from_hex(text: &str) -> Option<Self> {
                crate::digest::bytes_from_hex(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                data_encoding::HEXLOWER.encode_write(&self.0, formatter)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, "{}({self})", stringify!($name))
            }
        }
    };
}

random_id! {
    /// The id of a cluster. It is chosen when the namenode is formatted, and every datanode stores it.
    ClusterId
}
random_id! {
    /// The id of a group of namenodes that replicate one namespace. It is chosen when the first member joins a lone
    /// namenode.
    GroupId
}
random_id! {
    /// The UUID of a datanode. It is chosen at the datanode's first start and stored in its data directories.
    NodeUuid
}
random_id! {
    /// The id of a client process, chosen when it starts. It identifies the client's leases and requests.
    ClientId
}
