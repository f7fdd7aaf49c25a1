//! `cairn admin s3-key` and `s3-public`: manage access to the S3 gateways.

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::{self, Output};
use cairn_gateway::{AccessKey, Keys, set_public};
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::{PublicArgs, S3KeyCommand};

pub(crate) async fn keys(cluster: &Cluster, out: Output, command: S3KeyCommand) -> Result<()> {
    match command {
        S3KeyCommand::Create { of, root } => {
            if !of.of_groups.is_empty() && cluster.is_closed().await? {
                let user = &of.owner;
                return Err(usage(format!(
                    "--group: in a secure cluster, a key has the groups of its user {user}; change them with \
            `cairn invite {user} --groups …`"
                )));
            }
            let groups = if of.of_groups.is_empty() { vec![of.owner.clone()] } else { of.of_groups };
            let keys = Keys::new(cluster.clone(), &root.root);
            let key = keys.create(&of.owner, &groups).await?;
            warn(&keys, out).await?;
            let text =
                format!("export AWS_ACCESS_KEY_ID={}\nexport AWS_SECRET_ACCESS_KEY={}", key.id, key.secret);
            let value = json!({
                "access_key": key.id, "secret_key": key.secret, "user": key.user, "groups": key.groups,
            });
            out.result(&text, &value)
        }
        S3KeyCommand::List { root } => {
            let keys = Keys::new(cluster.clone(), &root.root);
            warn(&keys, out).await?;
            let keys = keys.list().await?;
            let state = |key: &AccessKey| {
                if key.is_void { "void: its user was revoked" } else { "good" }
            };
            let row = |key: &AccessKey| {
                vec![key.id.clone(), key.user.clone(), key.groups.join(","), state(key).to_owned()]
            };
            let json = |key: &AccessKey| json!({ "access_key": key.id, "user": key.user, "groups": key.groups, "void": key.is_void });
            let all: Vec<_> = keys.iter().map(json).collect();
            let heads = ["ACCESS KEY", "USER", "GROUPS", "STATE"];
            out.result(&output::table(&heads, keys.iter().map(row).collect(), &[]), &json!({ "keys": all }))
        }
        S3KeyCommand::Revoke { key, root } => {
            Keys::new(cluster.clone(), &root.root).revoke(&key).await?;
            out.result(&format!("Revoked access key {key}."), &json!({ "access_key": key, "revoked": true }))
        }
    }
}

async fn warn(keys: &Keys, out: Output) -> Result<()> {
    keys.warnings().await?.iter().try_for_each(|warning| out.note(&format!("warning: {warning}")))
}

pub(crate) async fn public(cluster: &Cluster, out: Output, args: PublicArgs) -> Result<()> {
    set_public(cluster, &args.root.root, &args.bucket, !args.off).await?;
    let text = match args.off {
        false => format!("{} allows anonymous reads of files that are readable by others.", args.bucket),
        true => format!("{} now requires an access key.", args.bucket),
    };
    out.result(&text, &json!({ "bucket": args.bucket, "public": !args.off }))
}
