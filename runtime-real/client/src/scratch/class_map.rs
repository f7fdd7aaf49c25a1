//! Tells which paths have the class `scratch`, from the list of all storage classes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{ClassStatus, StorageClass};
use cairn_core_types::path::split_numbered;

use crate::{Cluster, Result};

/// Calls that are too frequent for a request each notice a change of class after this time.
const MAP_TTL: Duration = Duration::from_secs(2);

/// The paths on which a class is set, each with a trailing slash and whether that class is `scratch`.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ClassMap(Arc<[(String, bool)]>);

impl ClassMap {
    fn new(classes: &[ClassStatus]) -> ClassMap {
        let is_scratch = |class: &ClassStatus| class.keeping.class == StorageClass::Scratch;
        // Other classes matter only as exceptions below a scratch directory.
        let relevant = if classes.iter().any(is_scratch) { classes } else { &[] };
        ClassMap(relevant.iter().map(|class| (with_slash(&class.from), is_scratch(class))).collect())
    }

    /// Whether `scratch` is set above, at or below `path`.
    pub fn overlaps_scratch(&self, path: &str) -> bool {
        let path = with_slash(path);
        self.0
            .iter()
            .any(|(top, is_scratch)| *is_scratch && (top.starts_with(&path) || path.starts_with(top)))
    }

    pub(super) fn may_be_scratch(&self, path: &str) -> bool {
        // A path that starts with a directory id can be anywhere.
        if split_numbered(path).is_some() {
            return !self.0.is_empty();
        }
        let path = with_slash(path);
        let above = self.0.iter().filter(|(top, _)| path.starts_with(top));
        above.max_by_key(|(top, _)| top.len()).is_some_and(|(_, is_scratch)| *is_scratch)
    }
}

fn with_slash(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

/// The last map, and when it was requested.
#[derive(Debug, Default)]
pub(crate) struct KnownClasses(Mutex<Option<(ClassMap, Instant)>>);

impl KnownClasses {
    fn lock(&self) -> MutexGuard<'_, Option<(ClassMap, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cluster {
    /// Requests the classes of the paths that this user can reach.
    #[doc(hidden)]
    pub async fn class_map(&self) -> Result<ClassMap> {
        match self.classes().await {
            // The master predates storage classes.
            Err(ClientError::Master(MasterError::Protocol(_))) => Ok(ClassMap::new(&[])),
            classes => Ok(ClassMap::new(&classes?)),
        }
    }

    /// Whether `path` may have had the class `scratch` a moment ago. This rarely needs a request.
    pub(crate) async fn was_scratch(&self, path: &str) -> bool {
        let known = self.known_classes().lock().clone();
        let map = match known {
            Some((map, requested_at)) if requested_at.elapsed() < MAP_TTL => map,
            _ => {
                let requested_at = Instant::now();
                // All handles share the map, so it must not depend on the user that this one acts as.
                let Ok(map) = self.with_own_identity().class_map().await else { return true };
                *self.known_classes().lock() = Some((map.clone(), requested_at));
                map
            }
        };
        map.may_be_scratch(path)
    }
}
