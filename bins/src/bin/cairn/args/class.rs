//! Arguments of `cairn class`.

use clap::{Subcommand, ValueEnum};
use runtime_real::client::StorageClass;

use super::values::Paths;

#[derive(Debug, Subcommand)]
pub(crate) enum ClassCommand {
    /// Set the storage class of files, or of directories and their contents. Data moves in the background.
    Set {
        /// The storage class to set.
        #[arg(value_enum)]
        class: ClassArg,
        /// Number of replicas [default: the cluster's setting, or 2 for `scratch`].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=MAX_REPLICAS))]
        replicas: Option<u8>,
        /// Erasure-code each chunk once it reaches this age, such as `30d`. Only with `cold` or `standard`.
        #[arg(long, value_name = "TIME", value_parser = age)]
        cold_after: Option<u64>,
        /// Wait until the data is stored according to the class.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        paths: Paths,
    },
    /// Show the storage class of files and directories, and where it was set.
    Show(Paths),
    /// Remove the storage class, so that paths inherit it from their parent directory.
    Unset(Paths),
    /// List the storage classes, and the paths on which one is set.
    List,
}

const MAX_REPLICAS: i64 = cairn_core::config::MAX_REPLICATION as i64;

/// A storage class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClassArg {
    /// Replicated on any disks.
    Standard,
    /// Replicated on SSDs, while they have space.
    Hot,
    /// In memory only: lost if all machines that hold a replica lose power.
    Scratch,
    /// Erasure-coded, using about half the space. Requires at least five chunkservers.
    Cold,
}

/// Parses an age into milliseconds. A non-zero number needs a unit, because the user may well mean days.
fn age(text: &str) -> Result<u64, String> {
    let has_unit = text.contains(char::is_alphabetic);
    let age = runtime_real::config::milliseconds(text).ok().filter(|ms| has_unit || *ms == 0);
    age.ok_or_else(|| "specify a time with a unit, such as 12h or 30d".to_owned())
}

impl From<ClassArg> for StorageClass {
    fn from(class: ClassArg) -> StorageClass {
        match class {
            ClassArg::Standard => StorageClass::Standard,
            ClassArg::Hot => StorageClass::Hot,
            ClassArg::Scratch => StorageClass::Scratch,
            ClassArg::Cold => StorageClass::Cold,
        }
    }
}
