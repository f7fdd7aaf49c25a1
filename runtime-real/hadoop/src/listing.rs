//! Directory listings, page by page, and block locations.

use cairn_client::{Listing, LocatedListing};
use jni::objects::JByteArray;
use jni::sys::{jboolean, jlong};
use tokio::sync::Mutex;

use crate::encoding::Encoder;
use crate::failure::Result;
use crate::handles::Table;
use crate::sessions::cluster;

pub(crate) static LISTINGS: Table<Mutex<Pages>> = Table::new("the listing has ended");

pub(crate) enum Pages {
    Plain(Listing),
    Located(LocatedListing),
}

impl Pages {
    async fn next_encoded(&mut self) -> Result<Option<Vec<u8>>> {
        Ok(match self {
            Pages::Plain(listing) => listing.next_page().await?.map(|page| {
                let mut encoder = Encoder::default();
                encoder.count(page.len());
                page.iter().for_each(|status| encoder.status(status));
                encoder.output
            }),
            Pages::Located(listing) => listing.next_page().await?.map(|page| {
                let mut encoder = Encoder::default();
                encoder.count(page.len());
                for entry in &page {
                    encoder.status(&entry.status);
                    encoder.blocks(&entry.blocks);
                }
                encoder.output
            }),
        })
    }
}

natives! {
    "list" fn list(call, session: jlong, path: JByteArray<'local>, with_locations: jboolean) -> jlong {
        let cluster = cluster(session)?;
        let path = call.path(&path)?;
        let pages = if with_locations {
            Pages::Located(cluster.list_located(path))
        } else {
            Pages::Plain(cluster.list(path))
        };
        Ok(LISTINGS.insert(Mutex::new(pages)))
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
