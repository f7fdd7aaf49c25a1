//! One pass of the loop that forms the cluster. It keeps no state, and may be interrupted after any step.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cairn_client::Cluster;
use cairn_client::membership::{self, Membership};
use cairn_core_types::access::Role;
use cairn_core_types::message::ClusterStatus;
use cairn_trust::{Authority, Credentials, Identity, Invitation, Key, random_secret};

use super::api::Object;
use super::records::{
    AUTHORITY, CLUSTER, IDENTITY, INVITATION, ISSUED, MASTERS, ROOT_KEY, ROOT_SECRET, Records, authority_in,
    root_secret_in,
};

const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of the chunkservers' invitation. It is renewed after half of that.
pub(super) const INVITATION_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// The lifetime of the invitation with which the certificate authority is fetched.
const MASTER_INVITATION_TTL: Duration = Duration::from_secs(60);

/// Returns the time since the Unix epoch.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Succeeds if all Secrets are current and all `masters` have been added.
pub(super) async fn reconcile(records: &Records, masters: &[String], now: Duration) -> Result<()> {
    let mut state = records.state().await?;
    let mut root = records.root().await?;
    let mut authority = records.authority().await?;
    let identity = if root.exists() {
        root.data
            .get(IDENTITY)
            .and_then(|bytes| Identity::from_bytes(bytes))
            .with_context(|| format!("the {root} has no valid key {IDENTITY:?}; restore or delete it"))?
    } else {
        join_as_root(records, &mut authority, &state, masters).await?
    };
    let credentials = Credentials::new(identity.clone()).map_err(|reason| anyhow!("the {root}: {reason}"))?;
    let cluster = Cluster::builder().masters(masters).known_as(Membership::Member(credentials));
    let cluster = cluster.timeout(OPERATION_TIMEOUT).connect();
    let status = cluster.status().await.context("waiting for a leader")?;

    // This precedes everything that depends on the cluster: until then, the first master may create another.
    record_cluster(records, &mut state, &status).await?;
    if !root.exists() {
        root.set(IDENTITY, identity.to_bytes());
        records.api.put(&mut root).await?;
        tracing::info!("joined as root, and created the {root}");
    }
    let issuer = (masters.to_vec(), identity.authority_digest());
    keep_authority(records, &mut authority, &cluster, &issuer).await?;
    renew_invitation(records, &cluster, &issuer, now).await?;
    add_masters(records, &mut state, &cluster, &status, masters).await
}

/// Offers the masters an invitation for root, with a new certificate authority if this is a new cluster, and
/// joins with it.
async fn join_as_root(
    records: &Records,
    secret: &mut Object,
    state: &Object,
    masters: &[String],
) -> Result<Identity> {
    let recorded = state.text(CLUSTER);
    if !secret.exists() {
        if let Some(cluster) = recorded {
            bail!(
                "the {secret} of {cluster} is missing, and so is root's; restore one of them. To create a new \
                 cluster instead, delete the masters' and chunkservers' disks and the {state}"
            );
        }
        secret.set(AUTHORITY, Authority::create()?.to_bytes());
    }
    let authority = authority_in(secret)?.digest();
    let key = secret.data.get(ROOT_KEY).and_then(|bytes| Key::from_bytes(bytes));
    let (root_secret, key) = match root_secret_in(secret).zip(key) {
        Some(pending) => pending,
        None => {
            let root_secret = random_secret();
            let key = Key::generate()?;
            secret.set(ROOT_SECRET, root_secret);
            secret.set(ROOT_KEY, key.to_bytes());
            records.api.put(secret).await?;
            tracing::info!("stored an invitation for root in the {secret}");
            (root_secret, key)
        }
    };
    let invitation = Invitation { masters: masters.to_vec(), authority, secret: root_secret };
    let admission = membership::join_with(&invitation, None, key, OPERATION_TIMEOUT).await;
    let admission = admission.context(match recorded {
        Some(_) => "can't join as root again; restart the masters, which read the invitation when they start",
        None => "waiting for the first master",
    })?;
    Ok(admission.identity(&invitation))
}

async fn record_cluster(records: &Records, state: &mut Object, status: &ClusterStatus) -> Result<()> {
    let found = status.cluster.to_string();
    if let Some(recorded) = state.text(CLUSTER) {
        ensure!(recorded == found, "the masters serve {found}, but the {state} records {recorded}");
        return Ok(());
    }
    ensure!(status.cluster.0 != 0, "waiting for the first master to create the cluster");
    state.set(CLUSTER, found);
    records.api.put(state).await
}

/// The masters and the digest of the certificate authority, which every invitation contains.
type Issuer = (Vec<String>, [u8; 32]);

/// Restores a deleted authority from the masters, and removes root's used invitation.
async fn keep_authority(
    records: &Records,
    secret: &mut Object,
    cluster: &Cluster,
    issuer: &Issuer,
) -> Result<()> {
    let before = secret.data.clone();
    if !secret.exists() {
        let invitation = membership::invite(
            cluster,
            issuer.clone(),
            Role::Master,
            Default::default(),
            MASTER_INVITATION_TTL,
        );
        let admission = membership::join(&invitation.await?, None).await?;
        secret.set(AUTHORITY, admission.authority().context("the masters sent no authority")?.to_bytes());
        tracing::warn!("the {secret} is missing; restoring it from the masters");
    }
    ensure!(
        authority_in(secret)?.digest() == issuer.1,
        "the {secret} belongs to another cluster; delete it, and it is restored from the masters"
    );
    secret.data.retain(|key, _| key != ROOT_SECRET && key != ROOT_KEY);
    if secret.data == before { Ok(()) } else { records.api.put(secret).await }
}

async fn renew_invitation(
    records: &Records,
    cluster: &Cluster,
    issuer: &Issuer,
    now: Duration,
) -> Result<()> {
    let mut secret = records.invitation().await?;
    let issued = secret.text(ISSUED).and_then(|text| text.parse().ok()).map(Duration::from_secs);
    let is_fresh = issued.is_some_and(|issued| now.abs_diff(issued) < INVITATION_TTL / 2);
    let current = secret.text(INVITATION).and_then(|text| text.parse::<Invitation>().ok());
    if is_fresh && current.is_some_and(|current| (current.masters, current.authority) == *issuer) {
        return Ok(());
    }
    let invitation =
        membership::invite(cluster, issuer.clone(), Role::Server, Default::default(), INVITATION_TTL);
    secret.set(INVITATION, invitation.await.context("can't invite chunkservers")?.to_string());
    secret.set(ISSUED, now.as_secs().to_string());
    records.api.put(&mut secret).await?;
    tracing::info!("stored a new invitation for chunkservers in the {secret}");
    Ok(())
}

/// Adds each master once. One that is no member later was removed by an operator who is shrinking the
/// cluster.
async fn add_masters(
    records: &Records,
    state: &mut Object,
    cluster: &Cluster,
    status: &ClusterStatus,
    masters: &[String],
) -> Result<()> {
    let recorded = state.text(MASTERS).unwrap_or_default().to_owned();
    let member = |address: &str| status.masters.iter().find(|master| *master.address.0 == *address);
    let (added, new): (Vec<&str>, Vec<&str>) = masters.iter().map(String::as_str).partition(|address| {
        recorded.split(',').any(|added| added == *address)
            || member(address).is_some_and(|master| master.votes)
    });
    if added.join(",") != recorded {
        state.set(MASTERS, added.join(","));
        records.api.put(state).await?;
    }
    for address in new.iter().filter(|address| member(address).is_none()) {
        cluster.add_master(*address, true).await.with_context(|| format!("can't add {address} yet"))?;
        tracing::info!("added the master {address}");
    }
    ensure!(new.is_empty(), "waiting for {} to catch up", new.join(" and "));
    let mut members = status.masters.iter().map(|master| &*master.address.0);
    if let Some(extra) = members.find(|member| !masters.iter().any(|address| address == member)) {
        tracing::warn!("{extra} is a master but has no pod; run `cairn admin masters remove {extra}`");
    }
    Ok(())
}
