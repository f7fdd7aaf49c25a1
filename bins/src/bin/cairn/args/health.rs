//! Arguments of `cairn health`.

use cairn_gateway::Gateway;
use clap::Args;

use super::s3::RootArgs;

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Also wait for the S3 gateway at this address. For one that serves HTTPS, give its `--http-listen`.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub(crate) s3: Option<String>,
    /// Also wait until this bucket exists.
    #[arg(long = "bucket", value_name = "NAME[,NAME…]", value_delimiter = ',', requires = "s3")]
    #[arg(value_parser = Gateway::parse_bucket_name)]
    pub(crate) buckets: Vec<String>,
    #[command(flatten)]
    pub(crate) root: RootArgs,
}

fn address(text: &str) -> Result<String, &'static str> {
    let is_host =
        |host: &str| !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    match text.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0) => {
            Ok(text.into())
        }
        _ => Err("specify a host and a port, such as 127.0.0.1:9000"),
    }
}
