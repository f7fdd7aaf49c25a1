//! The flags that select a cluster and an identity.

use std::path::PathBuf;

use anyhow::Result;
use cairn_client::{ClientOptions, Cluster, membership};

/// How to reach the cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    /// Master addresses [default: the client configuration, then those in the identity file].
    #[arg(long, env = "CAIRN_MASTER", value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    pub master: Vec<String>,
    /// Root's identity file for a secure cluster, or `none` to use no identity.
    #[arg(long, env = "CAIRN_IDENTITY", value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

impl ClusterArgs {
    /// Returns the client settings, with these flags applied.
    pub fn options(&self) -> Result<ClientOptions> {
        let mut options = membership::options(self.identity.as_deref())?;
        options.name_masters(&self.master);
        options.validate()?;
        Ok(options)
    }

    /// Starts a client, which connects on its first call.
    pub fn connect(&self) -> Result<Cluster> {
        Ok(Cluster::builder().options(self.options()?).connect())
    }
}
