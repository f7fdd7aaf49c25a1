//! Block locations, for schedulers that run tasks beside their data.

use std::ops::Range;

use cairn_core_client::locations::{self, BlockLocation, LocatedPages, LocatedStatus};

use super::namespace::PAGE;
use super::{Boxed, Cluster, Result};

impl Cluster {
    /// Returns the blocks of a file that overlap `range`, in order, each with the chunkservers that hold it.
    /// Requires the permission to read the file. A symbolic link at the end of the path is followed.
    ///
    /// The blocks are contiguous and disjoint, and their boundaries do not depend on `range`. A block is
    /// normally one chunk. Small extents are merged into blocks of about the file's chunk size.
    pub async fn locations(&self, path: impl Into<String>, range: Range<u64>) -> Result<Vec<BlockLocation>> {
        self.locations_through_links(path.into(), range).await
    }

    fn locations_through_links(&self, path: String, range: Range<u64>) -> Boxed<'_, Vec<BlockLocation>> {
        let locate = move |paths: Vec<String>| {
            let range = range.clone();
            async move { locations::of_file(self, &paths[0], range).await }
        };
        Box::pin(self.through_links(vec![path], locate))
    }

    /// Like [`Cluster::list`], with the [locations](Cluster::locations) of each file. A page takes one
    /// request, and more only for files with over 1,000 extents.
    pub fn list_located(&self, path: impl Into<String>) -> LocatedListing {
        LocatedListing { cluster: self.clone(), pages: LocatedPages::new(path.into(), PAGE) }
    }
}

/// A paginated listing with block locations, returned by [`Cluster::list_located`].
#[derive(Debug)]
pub struct LocatedListing {
    cluster: Cluster,
    pages: LocatedPages,
}

impl LocatedListing {
    /// Returns the next page, or `None` after the last. An empty directory yields one empty page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<LocatedStatus>>> {
        self.pages.next(&self.cluster).await
    }

    /// Collects all remaining entries.
    pub async fn all(mut self) -> Result<Vec<LocatedStatus>> {
        let mut all = Vec::new();
        while let Some(page) = self.next_page().await? {
            all.extend(page);
        }
        Ok(all)
    }
}
