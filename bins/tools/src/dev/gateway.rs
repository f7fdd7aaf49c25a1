//! The S3 gateway of `cairn dev`, with its access key and its buckets.

use std::env::VarError;

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_gateway::{AccessKey, Gateway, GatewayOptions, Keys, Serving};
use runtime_real::client::{ClientError, Cluster, Identity, MasterError, current_identity};
use serde_json::{Value, json};
use tokio::net::TcpListener;

// Clap does not read these, because its help and its errors would show their values.
const ID_VARIABLE: &str = "CAIRN_S3_ACCESS_KEY";
const SECRET_VARIABLE: &str = "CAIRN_S3_SECRET_KEY";
/// The directory that contains the buckets.
const ROOT: &str = "/";

struct SuppliedKey {
    id: String,
    secret: String,
}

/// The validated settings of a gateway that has not started yet.
pub(super) struct GatewayPlan {
    listen: String,
    buckets: Vec<String>,
    key: Option<SuppliedKey>,
}

/// A running gateway.
pub(super) struct DevGateway {
    gateway: Gateway,
    id: String,
    /// `None` if the user supplied it, so that it cannot be printed.
    secret: Option<String>,
    buckets: Vec<String>,
}

fn variable(name: &str, check: fn(&str) -> Result<(), String>) -> Result<Option<String>> {
    match std::env::var(name) {
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(usage(format!("{name} is not valid UTF-8"))),
        // A script that passes on an undefined variable must not get a random key instead.
        Ok(value) if value.is_empty() => Err(usage(format!(
            "{name} is empty; set it, or unset both {ID_VARIABLE} and {SECRET_VARIABLE} for a random key"
        ))),
        Ok(value) => match check(&value) {
            Ok(()) => Ok(Some(value)),
            Err(reason) => Err(usage(format!("{name}: {reason}"))),
        },
    }
}

impl GatewayPlan {
    /// Reads the key from the environment.
    pub(super) fn new(listen: &str, buckets: &[String]) -> Result<GatewayPlan> {
        let id = variable(ID_VARIABLE, AccessKey::check_id)?;
        let secret = variable(SECRET_VARIABLE, AccessKey::check_secret)?;
        let missing = |name| {
            usage(format!("{name} is not set; set both {ID_VARIABLE} and {SECRET_VARIABLE}, or neither"))
        };
        let key = match (id, secret) {
            (Some(id), Some(secret)) => Some(SuppliedKey { id, secret }),
            (None, None) => None,
            (Some(_), None) => return Err(missing(SECRET_VARIABLE)),
            (None, Some(_)) => return Err(missing(ID_VARIABLE)),
        };
        let mut buckets = buckets.to_vec();
        buckets.sort_unstable();
        buckets.dedup();
        Ok(GatewayPlan { listen: listen.to_owned(), buckets, key })
    }

    /// Starts the gateway, whose first request already finds the key and the buckets. `cluster` acts as root.
    pub(super) async fn start(self, cluster: Cluster) -> Result<DevGateway> {
        let GatewayPlan { listen, buckets, key: supplied } = self;
        let bind_error = |error| usage(format!("--s3 {listen}: {error}"));
        let listener = TcpListener::bind(&listen).await.map_err(bind_error)?;
        let keys = Keys::new(cluster.clone(), ROOT);
        let key = match &supplied {
            Some(supplied) => configure_key(&keys, supplied).await?,
            None => random_key(&keys).await?,
        };
        let owner = cluster.with_identity(Identity { user: key.user, groups: key.groups });
        for bucket in &buckets {
            create_bucket(&owner, bucket).await.with_context(|| format!("--bucket {bucket}"))?;
        }
        let options = GatewayOptions { cluster, root: ROOT.into(), origins: Vec::new() };
        let gateway = Gateway::start(listener, options).await?;
        Ok(DevGateway { gateway, id: key.id, secret: supplied.is_none().then_some(key.secret), buckets })
    }
}

async fn configure_key(keys: &Keys, SuppliedKey { id, secret }: &SuppliedKey) -> Result<AccessKey> {
    let user = current_identity();
    match keys.configure(id, secret, &user.user, &user.groups).await {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => Err(Exit::Refused.because(format!(
            "{ID_VARIABLE}: this cluster already has an access key with that id, and with another secret, a scope \
             or a revoked user; choose another id, or start without the variables and run `cairn admin s3-key revoke`"
        ))),
        configured => Ok(configured?),
    }
}

/// Returns the key that the first start without a supplied key has created.
async fn random_key(keys: &Keys) -> Result<AccessKey> {
    let user = current_identity();
    match keys.list().await?.into_iter().find(|key| key.user == user.user && key.is_generated()) {
        Some(key) => Ok(key),
        None => Ok(keys.create(&user.user, &user.groups).await?),
    }
}

async fn create_bucket(owner: &Cluster, bucket: &str) -> Result<()> {
    let path = format!("{ROOT}{bucket}");
    match owner.mkdir(&path, false, Serving::default().bucket_mode).await {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) if owner.stat(&path).await?.directory => {
            Ok(())
        }
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => {
            Err(Exit::Refused.because(format!("{path} exists and is not a directory; choose another name")))
        }
        created => Ok(created?),
    }
}

impl DevGateway {
    pub(super) async fn shutdown(&self) {
        self.gateway.shutdown().await;
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.gateway.address())
    }

    /// Returns the gateway's part of the text that `cairn dev` prints. `program` is how to run `cairn`.
    pub(super) fn banner(&self, program: &str) -> String {
        let endpoint = self.endpoint();
        let id = &self.id;
        let variables = match &self.secret {
            Some(secret) => format!("AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={secret}"),
            None => {
                format!("AWS_ACCESS_KEY_ID=\"${ID_VARIABLE}\" AWS_SECRET_ACCESS_KEY=\"${SECRET_VARIABLE}\"")
            }
        };
        let rclone_key = match &self.secret {
            Some(secret) => format!("access_key_id={id},secret_access_key={secret}"),
            None => "env_auth=true".to_owned(),
        };
        let buckets = match &self.buckets[..] {
            [] => String::new(),
            buckets => format!("  buckets        {}\n", buckets.join(", ")),
        };
        format!(
            "  S3             {endpoint}\n{buckets}\nFor aws-cli, and programs that read its variables:\n  export \
             AWS_ENDPOINT_URL={endpoint} {variables} AWS_DEFAULT_REGION=us-east-1\n  aws s3 mb s3://first && aws s3 cp \
             README.md s3://first/ && {program} ls /first\nFor Python, with these variables and `pip install pandas s3fs pyarrow`:\n  \
             python3 -c 'import pandas, s3fs; s3fs.S3FileSystem().makedirs(\"tables\", exist_ok=True); \
             pandas.DataFrame({{\"n\": [1, 2]}}).to_parquet(\"s3://tables/n.parquet\"); \
             print(pandas.read_parquet(\"s3://tables/n.parquet\"))'\nFor rclone:\n  rclone lsd \
             ':s3,provider=Other,endpoint=\"{endpoint}\",{rclone_key}:'\n"
        )
    }

    pub(super) fn json(&self) -> Value {
        json!({ "endpoint": self.endpoint(), "access_key": self.id, "secret_key": self.secret, "buckets": self.buckets })
    }
}
