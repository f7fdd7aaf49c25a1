//! Directory listings, page by page, and block locations.

use cairn_client::{
    BlockLocation, ClientError, Cluster, FileStatus, Listing, LocatedListing, MasterError, MasterRequest,
};
use jni::objects::JByteArray;
use jni::sys::{jboolean, jlong};
use tokio::sync::Mutex;

use crate::encoding::Encoder;
use crate::failure::Result;
use crate::handles::Table;
use crate::sessions::cluster;

pub(crate) static LISTINGS: Table<Mutex<Pages>> = Table::new("the listing has ended");

enum Source {
    Plain(Listing),
    Located(LocatedListing),
}

struct Entry {
    status: FileStatus,
    /// Present in a located listing.
    blocks: Option<Vec<BlockLocation>>,
}

pub(crate) struct Pages {
    cluster: Cluster,
    path: String,
    source: Source,
    /// A page whose lengths are not confirmed yet. A failure or an interruption must not lose it.
    page: Option<Vec<Entry>>,
}

impl Source {
    async fn next_page(&mut self) -> Result<Option<Vec<Entry>>> {
        Ok(match self {
            Source::Plain(listing) => listing
                .next_page()
                .await?
                .map(|page| page.into_iter().map(|status| Entry { status, blocks: None }).collect()),
            Source::Located(listing) => listing.next_page().await?.map(|page| {
                page.into_iter()
                    .map(|entry| Entry { status: entry.status, blocks: Some(entry.blocks) })
                    .collect()
            }),
        })
    }
}

impl Entry {
    /// While its chunkservers are away, a listing has the last known length of an open file. An engine would
    /// take that for the whole file, so this asks for the status, which waits for the true length or fails.
    async fn confirm_length(&mut self, cluster: &Cluster, listed: &str) -> cairn_client::Result<()> {
        let length = cluster.file_status(MasterRequest::StatFile { file: self.status.node }).await?.length;
        if length <= self.status.length {
            return Ok(());
        }
        let Some(blocks) = &mut self.blocks else {
            self.status.length = length;
            return Ok(());
        };
        let child = format!("{}/{}", listed.trim_end_matches('/'), self.status.path);
        *blocks = match cluster.locations(child, 0..length).await {
            // The listing is of the file itself.
            Err(ClientError::Master(MasterError::NotADirectory(_))) => {
                cluster.locations(listed, 0..length).await?
            }
            located => located?,
        };
        self.status.length = blocks.last().map_or(0, |block| block.offset + block.length);
        Ok(())
    }
}

impl Pages {
    async fn next_encoded(&mut self) -> Result<Option<Vec<u8>>> {
        if self.page.is_none() {
            self.page = self.source.next_page().await?;
        }
        for entry in self.page.iter_mut().flatten().filter(|entry| entry.status.growing) {
            match entry.confirm_length(&self.cluster, &self.path).await {
                // The caller could not open this file.
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::PermissionDenied { .. })) => {
                }
                confirmed => confirmed?,
            }
        }
        Ok(self.page.take().map(|page| {
            let mut encoder = Encoder::default();
            encoder.count(page.len());
            for entry in &page {
                encoder.status(&entry.status);
                entry.blocks.iter().for_each(|blocks| encoder.blocks(blocks));
            }
            encoder.output
        }))
    }
}

natives! {
    "list" fn list(call, session: jlong, path: JByteArray<'local>, with_locations: jboolean) -> jlong {
        let cluster = cluster(session)?;
        let path = call.path(&path)?;
        let source = if with_locations {
            Source::Located(cluster.list_located(&path))
        } else {
            Source::Plain(cluster.list(&path))
        };
        Ok(LISTINGS.insert(Mutex::new(Pages { cluster, path, source, page: None })))
    }

    "nextPage" fn next_page(call, listing: jlong) -> JByteArray<'local> {
        let pages = LISTINGS.get(listing)?;
        let page = call.wait(async { pages.lock().await.next_encoded().await })?;
        page.map_or_else(|| Ok(JByteArray::default()), |page| call.array(&page))
    }

    "locations" fn locations(
        call,
        session: jlong,
        path: JByteArray<'local>,
        start: jlong,
        end: jlong,
    ) -> JByteArray<'local> {
        let range = start.try_into()?..end.try_into()?;
        let blocks = call.wait(cluster(session)?.locations(call.path(&path)?, range))?;
        let mut encoder = Encoder::default();
        encoder.blocks(&blocks);
        call.array(&encoder.output)
    }
}
