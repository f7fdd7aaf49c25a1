//! Transitions. A rule sets the class `cold` with an age on its directory, and the master does the rest. The
//! progress file records which classes came from rules, so that an operator's class is never changed.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client::{ClassStatus, ClientError, Cluster, MasterError, StorageClass};

use super::pass::Scan;
use super::progress::Pass;
use crate::errors::{if_exists, is_denied};

/// The ages that rules have set, by directory number.
type Classes = BTreeMap<u64, u64>;

/// Returns the number of the directory on which a class is set, if a rule set it and it is unchanged.
async fn set_by_rule(
    cluster: &Cluster,
    class: &ClassStatus,
    classes: &Classes,
) -> cairn_client::Result<Option<u64>> {
    let Some(age) = class.cold_after_ms else { return Ok(None) };
    let directory = if_exists(cluster.stat(&class.from).await)?.map(|status| status.node.0);
    Ok(directory.filter(|directory| classes.get(directory) == Some(&age)))
}

impl Scan<'_> {
    /// Sets the class of each directory that has a transition, and removes it from those that no longer do.
    pub(super) async fn apply_transitions(
        &self,
        classes: &mut Classes,
        pass: &mut Pass,
    ) -> cairn_client::Result<()> {
        let mut wanted = Classes::new();
        for (rule, days) in self.rules.transitions() {
            let path = format!("{}/{}", self.top(), rule.prefix).trim_end_matches('/').to_owned();
            let directory = match self.owner.gateway.stat(&path).await {
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => {
                    continue;
                }
                status => status?,
            };
            let class = self.owner.gateway.class_of(&path).await?;
            let age = days.saturating_mul(self.day_ms);
            let is_own = class.from == path;
            if !directory.directory || is_own && class.cold_after_ms == Some(age) {
                wanted.extend(classes.get_key_value(&directory.node.0));
                continue;
            }
            // An inherited `standard` only chooses the number of replicas, which is kept.
            let is_free = class.from.is_empty() || !is_own && class.keeping.class == StorageClass::Standard;
            if !is_free && set_by_rule(&self.owner.gateway, &class, classes).await?.is_none() {
                pass.fail(&path, "no transition, because an operator has set a storage class");
                continue;
            }
            let replicas = if class.from.is_empty() { 0 } else { class.keeping.replicas };
            let root = self.owner.overriding(&path).await;
            match root
                .as_ref()
                .unwrap_or(&self.owner)
                .cluster
                .set_cold_after(&path, Duration::from_millis(age), replicas)
                .await
            {
                Err(error) if is_denied(&error) => {
                    pass.fail(&path, "no transition, because the bucket's owner has no access")
                }
                set => {
                    set?;
                    classes.insert(directory.node.0, age);
                    wanted.insert(directory.node.0, age);
                }
            }
        }
        remove_other_classes(&self.owner.gateway, &self.top(), classes, wanted).await
    }
}

/// Removes the classes that rules have set in the bucket at `top`, except those in `wanted`.
pub(super) async fn remove_other_classes(
    gateway: &Cluster,
    top: &str,
    classes: &mut Classes,
    wanted: Classes,
) -> cairn_client::Result<()> {
    if *classes != wanted {
        for class in gateway.classes().await? {
            if class.from.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                && set_by_rule(gateway, &class, classes)
                    .await?
                    .is_some_and(|number| !wanted.contains_key(&number))
            {
                if_exists(gateway.set_class(&class.from, None, 0).await)?;
            }
        }
    }
    *classes = wanted;
    Ok(())
}
