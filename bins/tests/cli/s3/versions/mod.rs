//! Versioning and object lock, and what their tests share. Most use the bucket `team`.

mod access;
mod expiry;
mod listing;
mod locks;
mod objects;

use super::*;

const DENIED: &str = "403 AccessDenied";
const ID: &str = "x-amz-version-id";
const MARKER: &str = "x-amz-delete-marker";
const BYPASS: [(&str, &str); 1] = [("x-amz-bypass-governance-retention", "true")];
pub(super) const FAR_DATE: &str = "2140-01-01T00:00:00.123Z";
pub(super) const GOVERNANCE: [(&str, &str); 2] =
    [("x-amz-object-lock-mode", "GOVERNANCE"), ("x-amz-object-lock-retain-until-date", FAR_DATE)];

/// Like all documents in these tests, it has no namespace. Some backup tools send none.
pub(super) fn retention_document(mode: &str, date: &str) -> String {
    format!("<Retention><Mode>{mode}</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>")
}

pub(super) fn hold_document(status: &str) -> String {
    format!("<LegalHold><Status>{status}</Status></LegalHold>")
}

/// Creates a bucket with object lock and returns its owner's client.
pub(super) fn locked_bucket(gateway: &Daemon, name: &str, key: &Credentials) -> Client {
    let client = Client::new(gateway, name, Some(key));
    let reply = client.call("PUT", &format!("/{name}"), &[("x-amz-bucket-object-lock-enabled", "true")], b"");
    assert_eq!(reply.status, 200, "{reply:?}");
    client
}

fn start_versioned() -> (Daemons, Daemon, Client) {
    let (cluster, gateway, ann) = start_with_bucket("team");
    assert_eq!(ann.set_versioning("Enabled"), "200");
    (cluster, gateway, ann)
}

fn start_locked() -> (Daemons, Daemon, Client) {
    let (cluster, gateway, ann) = start();
    let client = locked_bucket(&gateway, "team", &ann);
    (cluster, gateway, client)
}

/// Returns the text of the first element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// A version or a delete marker in a listing.
#[derive(Clone, Debug, PartialEq)]
struct Entry {
    key: String,
    id: String,
    is_marker: bool,
    is_latest: bool,
}

/// Returns the entries of a page in the order of the document.
fn entries_in(page: &str) -> Vec<Entry> {
    let mut starts =
        Vec::from_iter(page.match_indices("<Version>").chain(page.match_indices("<DeleteMarker>")));
    starts.sort_unstable();
    let entry = |(at, tag): (usize, &str)| {
        let text = |name| element(&page[at..], name).unwrap().to_owned();
        let is_latest = text("IsLatest") == "true";
        Entry { key: text("Key"), id: text("VersionId"), is_marker: tag == "<DeleteMarker>", is_latest }
    };
    starts.into_iter().map(entry).collect()
}

impl Reply {
    #[track_caller]
    fn id(&self) -> String {
        self.header(ID).unwrap_or_else(|| panic!("no version id in {self:?}")).to_owned()
    }
}

impl Client {
    /// Sends a request for `/team` followed by `rest`.
    fn team(&self, method: &str, rest: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        self.call(method, &format!("/team{rest}"), headers, body.as_bytes())
    }

    /// Sends a request for a version.
    fn version(&self, method: &str, key: &str, id: &str) -> Reply {
        self.team(method, &format!("/{key}?versionId={id}"), &[], "")
    }

    fn set_versioning(&self, status: &str) -> String {
        let document =
            format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.team("PUT", "?versioning", &[], &document).code()
    }

    /// Stores a version and returns its id.
    #[track_caller]
    fn store(&self, key: &str, text: &str) -> String {
        self.team("PUT", &format!("/{key}"), &[], text).id()
    }

    /// Adds a delete marker and returns its id.
    #[track_caller]
    fn mark(&self, key: &str) -> String {
        let reply = self.team("DELETE", &format!("/{key}"), &[], "");
        assert_eq!((reply.status, reply.header(MARKER)), (204, Some("true")), "{reply:?}");
        reply.id()
    }

    fn text_of(&self, key: &str) -> String {
        self.team("GET", &format!("/{key}"), &[], "").text()
    }

    /// Sends `DeleteObjects` for pairs of a key and a version id, which may be empty.
    fn delete_versions(&self, versions: &[(&str, &str)], headers: &[(&str, &str)]) -> String {
        let object = |(key, id): &(&str, &str)| {
            let id = if id.is_empty() { String::new() } else { format!("<VersionId>{id}</VersionId>") };
            format!("<Object><Key>{key}</Key>{id}</Object>")
        };
        let document = format!("<Delete>{}</Delete>", versions.iter().map(object).collect::<String>());
        self.team("POST", "?delete", headers, &document).text()
    }

    /// Reads all pages of a listing with these further parameters. Returns the entries and the common prefixes.
    fn list_all(&self, query: &str) -> (Vec<Entry>, Vec<String>) {
        let mut entries = Vec::new();
        let mut prefixes = Vec::new();
        let mut markers = String::new();
        loop {
            let reply = self.team("GET", &format!("?versions{query}{markers}"), &[], "");
            assert_eq!(reply.status, 200, "{reply:?}");
            let page = reply.text();
            entries.extend(entries_in(&page));
            let common = page.split("<CommonPrefixes>").skip(1);
            prefixes.extend(common.map(|rest| element(rest, "Prefix").unwrap().to_owned()));
            let Some(key) = element(&page, "NextKeyMarker") else { return (entries, prefixes) };
            let id = element(&page, "NextVersionIdMarker").unwrap_or_default();
            markers = format!("&key-marker={key}&version-id-marker={id}");
        }
    }

    /// Returns the ids of all versions and markers.
    fn ids(&self) -> Vec<String> {
        self.list_all("").0.into_iter().map(|entry| entry.id).collect()
    }
}
