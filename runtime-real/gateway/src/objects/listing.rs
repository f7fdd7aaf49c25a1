//! Lists keys in S3 order, reading directories one page at a time.
//!
//! The keys in a directory `a` start with `a/`, which sorts after `a-b` and `a.txt`, although the name `a`
//! sorts before them. A directory entry is therefore held back until no unread name can sort before its keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use async_trait::async_trait;
use cairn_client::{FileKind, FileStatus, VersionId};
use cairn_core_types::page::EntryPage;
use s3s::{S3Error, S3Result};

use crate::errors::is_refusal;
use crate::metadata::ObjectMetadata;
use crate::names::{SNAPSHOTS, can_begin_keys, is_in_history};
use crate::versions::listing::OLDEST;
use crate::versions::version_of;

/// The maximum number of keys scanned for one page. If many share a common prefix, the page may have few
/// entries.
pub(crate) const MAX_KEYS_SCANNED: usize = 50_000;

/// The directory reads that a listing needs.
#[async_trait]
pub(crate) trait Directories: Sync {
    /// Returns the entries that follow `after` in name order. A missing directory
    /// has no entries, and a file lists itself.
    async fn page(&self, directory: &str, after: Option<&str>) -> S3Result<EntryPage<FileStatus>>;

    /// Like `page`, and returns where to continue if there is more.
    async fn page_from(
        &self,
        directory: &str,
        after: &Position,
    ) -> S3Result<(Vec<FileStatus>, Option<Position>)> {
        let EntryPage { entries, more } = self.page(directory, after.name.as_deref()).await?;
        let last = entries.last().filter(|_| more);
        let next = last.map(|last| Position { name: Some(last.path.clone()), version: None });
        Ok((entries, next))
    }

    /// Returns the status of a path, or `None` if it does not exist.
    async fn stat(&self, path: &str) -> S3Result<Option<FileStatus>>;

    /// Decides whether a listing continues without a directory that was refused.
    fn omit(&self, _directory: &str, refusal: S3Error) -> S3Result<()> {
        Err(refusal)
    }
}

/// How far a directory has been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) name: Option<String>,
    /// The last version that was read, if the name may have further entries.
    pub(crate) version: Option<VersionId>,
}

/// What a listing does with the history of its bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum History {
    /// The bucket is not versioned, and reserves no names.
    #[default]
    Absent,
    Skipped,
    /// The directories have an entry for each version. Those of the key [`ListQuery::after`] are listed if they
    /// follow the version `after`.
    Listed {
        after: Option<VersionId>,
    },
}

/// The parameters of a listing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListQuery {
    pub(crate) prefix: String,
    /// Keys that contain the delimiter after the prefix are rolled up into one common prefix.
    pub(crate) delimiter: Option<String>,
    /// Start after this key or, if it is a common prefix, after all the keys that it covers.
    pub(crate) after: String,
    pub(crate) limit: usize,
    pub(crate) history: History,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Listed {
    Object(String, Box<FileStatus>),
    /// A common prefix, including the delimiter.
    Common(String),
}

impl Listed {
    pub(crate) fn key(&self) -> &str {
        match self {
            Listed::Object(key, _) | Listed::Common(key) => key,
        }
    }
}

/// A directory that is being read. Keys are relative to the bucket.
struct Level {
    /// The prefix of all keys in the directory.
    key: String,
    /// Entries that have been read but not yet returned, by key and then newest first.
    pending: BTreeMap<(String, Reverse<u64>), FileStatus>,
    last: Position,
    is_exhausted: bool,
}

/// Lists the bucket whose directory is `bucket_path`, scanning about `max_scanned` keys at most. Also returns the key after
/// which to continue, if there may be more.
pub(crate) async fn list(
    directories: &dyn Directories,
    bucket_path: &str,
    query: &ListQuery,
    max_scanned: usize,
) -> S3Result<(Vec<Listed>, Option<String>)> {
    let mut found: Vec<Listed> = Vec::new();
    if query.limit == 0 {
        return Ok((found, None));
    }
    let mut walk = Walk { directories, bucket_path, query, levels: Vec::new(), previous: None };
    let start = query.prefix.rfind('/').map_or("", |at| &query.prefix[..=at]);
    if !start.is_empty() {
        // Such a prefix matches no key, although as a path it might resolve.
        if !can_begin_keys(start) || query.is_hidden(start) {
            return Ok((found, None));
        }
        let start_status =
            directories.stat(&format!("{bucket_path}/{}", start.trim_end_matches('/'))).await?;
        if start_status.as_ref().is_some_and(|status| !status.directory) {
            return Ok((found, None));
        }
        let marked = start_status.filter(|status| ObjectMetadata::of(status).marker);
        if let Some(status) = marked
            && start.starts_with(&query.prefix)
            && start > &*query.after
        {
            found.push(Listed::Object(start.to_owned(), Box::new(status)));
        }
    }
    walk.enter(start.to_owned()).await?;
    let mut scanned = 0;
    while let Some((key, status)) = walk.next().await? {
        scanned += 1;
        let common = query.common(&key);
        let is_listed =
            |common: &str| common <= &*query.after || found.last().is_some_and(|last| last.key() == common);
        if common.is_some_and(is_listed) {
            // When the listing resumes after this key, its common prefix again counts as already listed.
            if scanned >= max_scanned && key > query.after {
                return Ok((found, Some(key)));
            }
            continue;
        }
        if found.len() == query.limit {
            let last = found.last().map(|last| last.key().to_owned());
            return Ok((found, last));
        }
        found.push(match common {
            Some(common) => Listed::Common(common.to_owned()),
            None => Listed::Object(key, Box::new(status)),
        });
    }
    Ok((found, None))
}

impl ListQuery {
    /// Builds the parameters from the fields of a request.
    pub(crate) fn new(
        prefix: &Option<String>,
        delimiter: &Option<String>,
        after: &Option<String>,
        limit: i32,
    ) -> ListQuery {
        let [prefix, after] = [prefix, after].map(|text| text.clone().unwrap_or_default());
        ListQuery {
            prefix,
            delimiter: delimiter.clone(),
            after,
            limit: limit as usize,
            history: History::Absent,
        }
    }

    /// Returns the common prefix that a key is rolled up into, if any.
    pub(crate) fn common<'a>(&self, key: &'a str) -> Option<&'a str> {
        let delimiter = self.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty())?;
        let at = key.get(self.prefix.len()..)?.find(delimiter)?;
        Some(&key[..self.prefix.len() + at + delimiter.len()])
    }

    fn is_hidden(&self, key: &str) -> bool {
        self.history != History::Absent && is_in_history(key)
    }

    /// Whether the listing descends into a directory.
    fn descends_into(&self, key: &str) -> bool {
        self.delimiter.as_deref() != Some("/") || key.len() <= self.prefix.len()
    }
}

struct Walk<'a> {
    directories: &'a dyn Directories,
    bucket_path: &'a str,
    query: &'a ListQuery,
    /// The stack of directories that leads to the current position.
    levels: Vec<Level>,
    /// The place of the last version that was returned.
    previous: Option<(String, Reverse<u64>)>,
}

impl Walk<'_> {
    fn path(&self, key: &str) -> String {
        format!("{}/{}", self.bucket_path, key).trim_end_matches('/').to_owned()
    }

    /// Starts reading the directory whose keys start with `key`.
    async fn enter(&mut self, key: String) -> S3Result<()> {
        let mut level =
            Level { key, pending: BTreeMap::new(), last: Position::default(), is_exhausted: false };
        let first_component = |text: &str| {
            text.strip_prefix(&*level.key).map(|rest| rest.split('/').next().unwrap_or(rest).to_owned())
        };
        let after_name = first_component(&self.query.after);
        let first_name =
            after_name.clone().max(first_component(&self.query.prefix)).filter(|name| !name.is_empty());
        if let Some(name) = first_name {
            // A directory whose name is a prefix of `name` may have keys that sort after it.
            for (at, _) in name.char_indices().filter(|(at, c)| *at > 0 && *c < '/') {
                let key = format!("{}{}/", level.key, &name[..at]);
                // Snapshots are listed only under a prefix that names them, by which the request is decided.
                if !can_begin_keys(&key) || &key[level.key.len()..] == SNAPSHOTS || self.query.is_hidden(&key)
                {
                    continue;
                }
                if let Some(status) =
                    self.directories.stat(&self.path(&key)).await?.filter(|status| status.directory)
                {
                    level.pending.insert((key, Reverse(0)), status);
                }
            }
            level.last = match self.query.history {
                // A key can have any number of versions, so those that precede the listing are not read.
                History::Listed { after } if after_name.as_ref() == Some(&name) && can_begin_keys(&name) => {
                    let is_key = self.query.after.len() == level.key.len() + name.len();
                    Position { name: Some(name), version: Some(after.filter(|_| is_key).unwrap_or(OLDEST)) }
                }
                _ => Position { name: name_before(&name), version: None },
            };
        }
        self.levels.push(level);
        Ok(())
    }

    /// Returns the next key and its status. A directory is returned only if the walk does not descend into
    /// it, or if it is a directory marker.
    async fn next(&mut self) -> S3Result<Option<(String, FileStatus)>> {
        while let Some(level) = self.levels.last_mut() {
            let is_ready = |key: &str| {
                let name = &key[level.key.len()..];
                level.is_exhausted || level.last.name.as_deref().is_some_and(|last| name <= last)
            };
            let Some(first) = level.pending.first_entry().filter(|first| is_ready(&first.key().0)) else {
                if level.is_exhausted {
                    self.levels.pop();
                    continue;
                }
                let (directory, after) = (level.key.clone(), level.last.clone());
                let path = self.path(&directory);
                let (entries, next) = match self.directories.page_from(&path, &after).await {
                    // One private directory must not fail every listing of a shared bucket, and S3 has no
                    // partial success. Only a listing of that directory itself fails.
                    Err(error) if is_refusal(&error) && !self.query.prefix.starts_with(&*directory) => {
                        self.directories.omit(&path, error).map(|()| (Vec::new(), None))?
                    }
                    page => page?,
                };
                let Some(level) = self.levels.last_mut() else { continue };
                level.is_exhausted = next.is_none();
                level.last = next.unwrap_or(after);
                for entry in entries {
                    let slash = if entry.directory { "/" } else { "" };
                    let sequence = Reverse(version_of(&entry).sequence);
                    level.pending.insert((format!("{directory}{}{slash}", entry.path), sequence), entry);
                }
                // Names are sorted, so no later name can match the prefix either.
                let name_prefix = self.query.prefix.strip_prefix(&*directory).unwrap_or_default();
                let is_past = |last: &String| !last.starts_with(name_prefix) && &**last > name_prefix;
                level.is_exhausted |=
                    !name_prefix.contains('/') && level.last.name.as_ref().is_some_and(is_past);
                continue;
            };
            let ((key, sequence), status) = first.remove_entry();
            let after = &*self.query.after;
            let prefix = &*self.query.prefix;
            if !(key.starts_with(prefix) || status.directory && prefix.starts_with(&*key)) {
                continue;
            }
            if status.kind != FileKind::Regular || self.query.is_hidden(&key) {
                // A special file, a symbolic link that does not resolve to an object, or the history.
                continue;
            }
            if !status.directory {
                let History::Listed { after: after_version } = self.query.history else {
                    if &*key > after {
                        return Ok(Some((key, status)));
                    }
                    continue;
                };
                // The master repeats a key's versions if the `null` version that ended a page is gone.
                let place = Some((key.clone(), sequence));
                if place > self.previous && (&*key > after || key == after && after_version.is_some()) {
                    self.previous = place;
                    return Ok(Some((key, status)));
                }
                continue;
            }
            if !self.query.descends_into(&key) {
                return Ok(Some((key, status)));
            }
            // All keys in this directory sort before `after`.
            if &*key < after && !after.starts_with(&*key) {
                continue;
            }
            self.enter(key.clone()).await?;
            if &*key > after && key.starts_with(prefix) && ObjectMetadata::of(&status).marker {
                return Ok(Some((key, status)));
            }
        }
        Ok(None)
    }
}

/// Returns a string that sorts just before `name`, with almost no possible names between them.
fn name_before(name: &str) -> Option<String> {
    let mut rest = name.chars();
    let last = rest.next_back()?;
    let one_less = (0..last as u32).rev().find_map(char::from_u32).filter(|c| *c != '\0' && *c != '/')?;
    Some(format!("{}{one_less}\u{10ffff}", rest.as_str())).filter(|name_before| name_before.len() <= 255)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    /// An in-memory bucket of files and implicit directories.
    struct Bucket {
        files: BTreeSet<String>,
        directories: BTreeSet<String>,
        page: usize,
    }

    fn status(name: &str, directory: bool) -> FileStatus {
        FileStatus { path: name.into(), directory, ..crate::tests::status() }
    }

    #[async_trait]
    impl Directories for Bucket {
        async fn page(&self, directory: &str, after: Option<&str>) -> S3Result<EntryPage<FileStatus>> {
            if self.files.contains(directory) {
                return Ok(EntryPage {
                    entries: vec![status(directory.rsplit('/').next().unwrap(), false)],
                    more: false,
                });
            }
            let inside = format!("{directory}/");
            let name = |path: &String| {
                let name = path.strip_prefix(&inside)?;
                (!name.contains('/')).then(|| name.to_owned())
            };
            let files = self.files.iter().filter_map(name).map(|name| (name, false));
            let all: BTreeMap<String, bool> =
                files.chain(self.directories.iter().filter_map(name).map(|name| (name, true))).collect();
            let mut later = all.into_iter().filter(|(name, _)| after.is_none_or(|after| &**name > after));
            let page = later.by_ref().take(self.page).map(|(name, is_directory)| status(&name, is_directory));
            Ok(EntryPage { entries: page.collect(), more: later.next().is_some() })
        }

        async fn stat(&self, path: &str) -> S3Result<Option<FileStatus>> {
            let is_directory = self.directories.contains(path);
            Ok((is_directory || self.files.contains(path)).then(|| status(path, is_directory)))
        }
    }

    /// The reference model of an S3 listing: all keys in order, rolled up by the delimiter.
    fn expected(keys: &BTreeSet<String>, query: &ListQuery) -> (Vec<String>, bool) {
        let mut found: Vec<String> = Vec::new();
        for key in keys.iter().filter(|key| key.starts_with(&query.prefix)) {
            let entry = query.common(key).unwrap_or(key);
            if entry > &*query.after && found.last().is_none_or(|last| last != entry) {
                found.push(entry.to_owned());
            }
        }
        let more = found.len() > query.limit;
        found.truncate(query.limit);
        (found, more)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]
        #[test]
        fn listing_matches_the_s3_reference_model(
            keys in proptest::collection::btree_set("[ab.-]{1,2}(/[ab.-]{1,2}){0,2}", 0..14),
            prefix in "([ab.-]{1,2}/)?[ab.-]{0,2}",
            delimiter in proptest::option::of(prop_oneof![Just("/".to_owned()), Just("b".to_owned())]),
            (page, limit) in (1..4_usize, 1..6_usize),
            max in prop_oneof![Just(MAX_KEYS_SCANNED), 1..4_usize],
        ) {
            let is_name = |name: &str| name != "." && name != "..";
            // A file and a directory can't have the same name.
            let is_free = |key: &String| !keys.iter().any(|other| other.starts_with(&format!("{key}/")));
            let keys: BTreeSet<String> =
                keys.iter().filter(|key| key.split('/').all(is_name) && is_free(key)).cloned().collect();
            let parents = keys.iter().flat_map(|key| key.match_indices('/').map(|(at, _)| format!("/b/{}", &key[..at])));
            let directories = parents.chain(["/b".to_owned()]).collect();
            let bucket = Bucket { files: keys.iter().map(|key| format!("/b/{key}")).collect(), directories, page };
            let mut query = ListQuery { prefix, delimiter, limit, ..ListQuery::default() };
            let (whole, _) = expected(&keys, &ListQuery { limit: usize::MAX, ..query.clone() });
            let mut all = Vec::new();
            // Read all pages.
            loop {
                let (found, next) = list(&bucket, "/b", &query, max).now_or_never().unwrap().unwrap();
                let names: Vec<String> = found.iter().map(|listed| listed.key().to_owned()).collect();
                if max == MAX_KEYS_SCANNED {
                    let page = (names.clone(), next.is_some());
                    prop_assert_eq!(page, expected(&keys, &query), "{:?} of {:?}", query, keys);
                }
                prop_assert!(names.len() <= limit);
                all.extend(names);
                let Some(next) = next else { break };
                prop_assert!(next > query.after, "{:?} continues after {:?}", query, next);
                query.after = next;
            }
            prop_assert_eq!(all, whole, "{:?} of {:?}", query, keys);
        }
    }

    fn bucket(files: &[&str], directories: &[&str]) -> Bucket {
        let all = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect();
        Bucket { files: all(files), directories: all(directories), page: 1_000 }
    }

    #[test]
    fn invalid_prefix_lists_no_keys() {
        let bucket = bucket(&["/b/a/x"], &["/b", "/b/a", "/b/.", "/b/a/.."]);
        let keys = |prefix: &str| {
            let query = ListQuery { prefix: prefix.into(), limit: 10, ..ListQuery::default() };
            let (found, next) = list(&bucket, "/b", &query, 10).now_or_never().unwrap().unwrap();
            assert_eq!(next, None);
            found.iter().map(|listed| listed.key().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(keys("a/"), ["a/x"]);
        for prefix in ["a//", "/", "//a", "./", "a/../", "a/./x", "a/\0/", &format!("{}/", "a".repeat(256))] {
            assert_eq!(keys(prefix), [""; 0], "{prefix:?}");
        }
    }

    #[test]
    fn scan_limit_ends_a_page_within_a_common_prefix() {
        let files: Vec<String> =
            (10..40).map(|number| format!("/b/a-{number}")).chain(["/b/b".into()]).collect();
        let bucket = bucket(&files.iter().map(String::as_str).collect::<Vec<_>>(), &["/b"]);
        let mut query = ListQuery { delimiter: Some("-".into()), limit: 10, ..ListQuery::default() };
        let mut pages = Vec::new();
        loop {
            let (found, next) = list(&bucket, "/b", &query, 12).now_or_never().unwrap().unwrap();
            pages.push(found.iter().map(|listed| listed.key().to_owned()).collect::<Vec<_>>());
            let Some(next) = next else { break };
            query.after = next;
        }
        assert_eq!(pages, [vec!["a-"], vec![], vec!["b"]]);
    }
}
