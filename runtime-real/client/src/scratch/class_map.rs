//! Tells which paths have the class `scratch`, from the list of all storage classes.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_core_client::{ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{ClassStatus, MasterReply, MasterRequest, StorageClass};
use cairn_core_types::path::split_numbered;
use futures_util::future::{BoxFuture, FutureExt, Shared};

use super::Origin;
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

/// A request for the map that concurrent calls share. It yields `None` if it fails.
type SharedMap = Shared<BoxFuture<'static, Option<ClassMap>>>;

/// The last request, and when it was sent.
#[derive(Debug, Default)]
pub(crate) struct KnownClasses(Mutex<Option<(SharedMap, Instant)>>);

impl Cluster {
    /// Requests the classes of the paths that this user can reach.
    #[doc(hidden)]
    pub async fn class_map(&self) -> Result<ClassMap> {
        self.request_class_map().await
    }

    /// The future holds no handle, so storing it does not keep the client alive.
    fn request_class_map(&self) -> impl Future<Output = Result<ClassMap>> + Send + use<> {
        let response = self.start(ClientRequest::Master(MasterRequest::ListClasses { path: None }));
        async move {
            match response.await.unwrap_or(Err(ClientError::Closed)) {
                Ok(ClientResponse::Master(MasterReply::Classes { classes })) => Ok(ClassMap::new(&classes)),
                Ok(other) => unreachable!("unexpected response to ListClasses: {other:?}"),
                // The master predates storage classes.
                Err(ClientError::Master(MasterError::Protocol(_))) => Ok(ClassMap::new(&[])),
                Err(error) => Err(error),
            }
        }
    }

    fn recent_class_map(&self) -> SharedMap {
        let mut known = self.known_classes().0.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(_, requested_at)| requested_at.elapsed() >= MAP_TTL);
        // All handles share the map, so it must not depend on the user that this one acts as.
        let request = || self.with_own_identity().request_class_map().map(Result::ok).boxed().shared();
        known.get_or_insert_with(|| (request(), Instant::now())).0.clone()
    }

    /// Tells the class that `path` had a moment ago. This rarely needs a request.
    pub(crate) async fn recent_origin(&self, path: &str) -> Origin {
        match self.recent_class_map().await {
            Some(map) if map.may_be_scratch(path) => Origin::Scratch,
            Some(_) => Origin::Durable,
            None => Origin::Unknown,
        }
    }
}
