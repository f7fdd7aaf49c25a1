//! The flags that choose how a new file is stored.
#![expect(missing_docs, reason = "clap would print doc comments on these types and variants in the help")]

use bytesize::ByteSize;
use cairn_client::{CreateFile, OpenAppend};
use cairn_core::id::Durability;
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct StorageArgs {
    /// Number of replicas [default: the master's setting].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub replication: Option<u8>,
    /// Number of replicas that must store a write before it is acknowledged [default: a majority].
    #[arg(long, value_name = "W", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub quorum: Option<u8>,
    /// Chunk size, such as 128MiB [default: the master's setting].
    #[arg(long, value_name = "SIZE")]
    pub chunk_size: Option<ByteSize>,
    /// Durability of acknowledged writes: `sync` survives power loss, `async` survives a crash of all
    /// processes.
    #[arg(long, value_name = "WORD")]
    pub durability: Option<DurabilityArg>,
}

impl StorageArgs {
    /// Applies the options that were given. The rest come from the client configuration.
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
    /// Applies the options to an append, for use if the file has to be created.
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
