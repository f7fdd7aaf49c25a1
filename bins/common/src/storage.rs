//! The flags that choose how a new file is stored.
#![expect(missing_docs, reason = "clap would print doc comments on these types and variants in the help")]

use bytesize::ByteSize;
use cairn_client::{CreateFile, OpenAppend};
use cairn_core::id::Durability;
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct StorageArgs {
    /// Replicas [default: the master's].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub replication: Option<u8>,
    /// Replicas that must hold a record before it is acknowledged [default: the majority].
    #[arg(long, value_name = "W", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub quorum: Option<u8>,
    /// Chunk size, such as 128MiB [default: the master's].
    #[arg(long, value_name = "SIZE")]
    pub chunk_size: Option<ByteSize>,
    /// What an acknowledgement survives: `sync` power loss, `async` the death of every process.
    #[arg(long, value_name = "WORD")]
    pub durability: Option<DurabilityArg>,
}

impl StorageArgs {
    /// Sets what was given; the rest is the client's configuration.
    pub fn apply(self, mut create: CreateFile) -> CreateFile {
        if let Some(replication) = self.replication {
            create = create.replication(replication);
        }
        if let Some(quorum) = self.quorum {
            create = create.quorum(quorum);
        }
        if let Some(size) = self.chunk_size {
            create = create.chunk_bytes(size.0);
        }
        match self.durability {
            Some(durability) => create.durability(durability.into()),
            None => create,
        }
    }
}

impl StorageArgs {
    /// The same for a file that is appended to, in case that it has to be made.
    pub fn apply_to_log(self, mut open: OpenAppend) -> OpenAppend {
        if let Some(replication) = self.replication {
            open = open.replication(replication);
        }
        if let Some(quorum) = self.quorum {
            open = open.quorum(quorum);
        }
        if let Some(size) = self.chunk_size {
            open = open.chunk_bytes(size.0);
        }
        match self.durability {
            Some(durability) => open.durability(durability.into()),
            None => open,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum DurabilityArg {
    Sync,
    Async,
}

impl From<DurabilityArg> for Durability {
    fn from(arg: DurabilityArg) -> Durability {
        match arg {
            DurabilityArg::Sync => Durability::Sync,
            DurabilityArg::Async => Durability::Async,
        }
    }
}
