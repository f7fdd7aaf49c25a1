//! Keys in the order in which S3 lists them, from directories that are read a page at a time.
//!
//! A directory `a` has the keys that begin with `a/`, which come after `a-b` and `a.txt` although the name `a` comes before these. So a
//! directory that was read waits until no name can come that is before its keys.

use std::collections::BTreeMap;

use async_trait::async_trait;
use cairn_client::{FileKind, FileStatus};
use s3s::S3Result;

use crate::names::can_begin_keys;
use crate::notes::Notes;

/// So many keys are looked at for one page. Where many have the same common prefix, it may have few entries then.
pub(crate) const MOST_LOOKED_AT: usize = 50_000;

/// Where directories are read.
#[async_trait]
pub(crate) trait Directories: Sync {
    /// Entries of a directory after a name, in the order of their names, and whether there are more. None of one that is not there; a
    /// file has itself.
    async fn page(&self, directory: &str, after: Option<&str>) -> S3Result<(Vec<FileStatus>, bool)>;

    /// What is at a path, if anything.
    async fn stat(&self, path: &str) -> S3Result<Option<FileStatus>>;
}

/// Which keys are wanted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) prefix: String,
    /// Keys that have it after the prefix are one entry, up to it.
    pub(crate) delimiter: Option<String>,
    /// Only after this key, or after all keys with it if it was such an entry.
    pub(crate) after: String,
    pub(crate) limit: usize,
}

/// What is listed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Listed {
    Object(String, Box<FileStatus>),
    /// Several keys, up to the delimiter.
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
    /// What its keys begin with.
    key: String,
    /// What was read and is not due yet, by key.
    due: BTreeMap<String, FileStatus>,
    /// The last name that was read.
    last: Option<String>,
    is_read: bool,
}

/// Lists a bucket, whose directory is `top`, and looks at `most` keys for it. Returns after which key to go on, if there may be more.
pub(crate) async fn list(
    directories: &dyn Directories,
    top: &str,
    wanted: &Wanted,
    most: usize,
) -> S3Result<(Vec<Listed>, Option<String>)> {
    let mut found: Vec<Listed> = Vec::new();
    if wanted.limit == 0 {
        return Ok((found, None));
    }
    let mut walk = Walk { directories, top, wanted, levels: Vec::new() };
    let start = wanted.prefix.rfind('/').map_or("", |at| &wanted.prefix[..=at]);
    if !start.is_empty() {
        // A path with such names may lead somewhere all the same.
        if !can_begin_keys(start) {
            return Ok((found, None));
        }
        let itself = directories.stat(&format!("{top}/{}", start.trim_end_matches('/'))).await?;
        if itself.as_ref().is_some_and(|status| !status.directory) {
            return Ok((found, None));
        }
        let marked = itself.filter(|status| Notes::of(status).marker);
        if let Some(status) = marked.filter(|_| start.starts_with(&wanted.prefix) && start > &*wanted.after) {
            found.push(Listed::Object(start.to_owned(), Box::new(status)));
        }
    }
    walk.enter(start.to_owned()).await?;
    let mut looked_at = 0;
    while let Some((key, status)) = walk.next().await? {
        looked_at += 1;
        let common = wanted.common(&key);
        let is_listed =
            |common: &str| common <= &*wanted.after || found.last().is_some_and(|last| last.key() == common);
        if common.is_some_and(is_listed) {
            // After this key its common prefix is taken for listed again.
            if looked_at >= most && key > wanted.after {
                return Ok((found, Some(key)));
            }
            continue;
        }
        if found.len() == wanted.limit {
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

impl Wanted {
    /// As a request has it.
    pub(crate) fn new(
        prefix: &Option<String>,
        delimiter: &Option<String>,
        after: &Option<String>,
        limit: i32,
    ) -> Wanted {
        let [prefix, after] = [prefix, after].map(|text| text.clone().unwrap_or_default());
        Wanted { prefix, delimiter: delimiter.clone(), after, limit: limit as usize }
    }

    /// What a key is listed as, if it is one of several.
    pub(crate) fn common<'a>(&self, key: &'a str) -> Option<&'a str> {
        let delimiter = self.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty())?;
        let at = key.get(self.prefix.len()..)?.find(delimiter)?;
        Some(&key[..self.prefix.len() + at + delimiter.len()])
    }

    /// Whether what is in a directory is listed one by one.
    fn looks_into(&self, key: &str) -> bool {
        self.delimiter.as_deref() != Some("/") || key.len() <= self.prefix.len()
    }
}

struct Walk<'a> {
    directories: &'a dyn Directories,
    top: &'a str,
    wanted: &'a Wanted,
    /// The directories on the way to where the walk is.
    levels: Vec<Level>,
}

impl Walk<'_> {
    fn path(&self, key: &str) -> String {
        format!("{}/{}", self.top, key).trim_end_matches('/').to_owned()
    }

    /// Begins to read the directory whose keys begin with `key`.
    async fn enter(&mut self, key: String) -> S3Result<()> {
        let mut level = Level { key, due: BTreeMap::new(), last: None, is_read: false };
        let first = |text: &str| {
            text.strip_prefix(&*level.key).map(|rest| rest.split('/').next().unwrap_or(rest).to_owned())
        };
        let begins = first(&self.wanted.after).filter(|name| !name.is_empty());
        let begins = begins.max(first(&self.wanted.prefix)).filter(|name| !name.is_empty());
        if let Some(name) = begins {
            // Directories with a shorter name may have keys that come later.
            for (at, _) in name.char_indices().filter(|(at, c)| *at > 0 && *c < '/') {
                let key = format!("{}{}/", level.key, &name[..at]);
                if !can_begin_keys(&key) {
                    continue;
                }
                if let Some(status) =
                    self.directories.stat(&self.path(&key)).await?.filter(|status| status.directory)
                {
                    level.due.insert(key, status);
                }
            }
            level.last = before(&name);
        }
        self.levels.push(level);
        Ok(())
    }

    /// The next key, with what is there. A directory is one if it is not looked into, or has a marker.
    async fn next(&mut self) -> S3Result<Option<(String, FileStatus)>> {
        while let Some(level) = self.levels.last_mut() {
            let is_due = |key: &str| {
                let name = &key[level.key.len()..];
                level.is_read || level.last.as_deref().is_some_and(|last| name <= last)
            };
            let Some(first) = level.due.first_entry().filter(|first| is_due(first.key())) else {
                if level.is_read {
                    self.levels.pop();
                    continue;
                }
                let (directory, after) = (level.key.clone(), level.last.clone());
                let (entries, more) = self.directories.page(&self.path(&directory), after.as_deref()).await?;
                let Some(level) = self.levels.last_mut() else { continue };
                level.is_read = !more || entries.is_empty();
                level.last = entries.last().map(|entry| entry.path.clone()).or(after);
                for entry in entries {
                    let slash = if entry.directory { "/" } else { "" };
                    level.due.insert(format!("{directory}{}{slash}", entry.path), entry);
                }
                // Names are in order: what comes later does not begin so either.
                let wanted = self.wanted.prefix.strip_prefix(&*directory).unwrap_or_default();
                let is_past = |last: &String| !last.starts_with(wanted) && &**last > wanted;
                level.is_read |= !wanted.contains('/') && level.last.as_ref().is_some_and(is_past);
                continue;
            };
            let (key, status) = first.remove_entry();
            let (after, prefix) = (&*self.wanted.after, &*self.wanted.prefix);
            if !(key.starts_with(prefix) || status.directory && prefix.starts_with(&*key)) {
                continue;
            }
            if status.kind != FileKind::Regular {
                // A device, or a link that leads nowhere.
                continue;
            }
            if !status.directory {
                if &*key > after {
                    return Ok(Some((key, status)));
                }
                continue;
            }
            if !self.wanted.looks_into(&key) {
                return Ok(Some((key, status)));
            }
            // All keys in it come before.
            if &*key < after && !after.starts_with(&*key) {
                continue;
            }
            self.enter(key.clone()).await?;
            if &*key > after && key.starts_with(prefix) && Notes::of(&status).marker {
                return Ok(Some((key, status)));
            }
        }
        Ok(None)
    }
}

/// A name after which `name` comes, and hardly anything between.
fn before(name: &str) -> Option<String> {
    let mut rest = name.chars();
    let last = rest.next_back()?;
    let one_less = (0..last as u32).rev().find_map(char::from_u32).filter(|c| *c != '\0' && *c != '/')?;
    Some(format!("{}{one_less}\u{10ffff}", rest.as_str())).filter(|before| before.len() <= 255)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    /// Keys, and directories that nobody put there by key.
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
        async fn page(&self, directory: &str, after: Option<&str>) -> S3Result<(Vec<FileStatus>, bool)> {
            if self.files.contains(directory) {
                return Ok((vec![status(directory.rsplit('/').next().unwrap(), false)], false));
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
            Ok((page.collect(), later.next().is_some()))
        }

        async fn stat(&self, path: &str) -> S3Result<Option<FileStatus>> {
            let is_directory = self.directories.contains(path);
            Ok((is_directory || self.files.contains(path)).then(|| status(path, is_directory)))
        }
    }

    /// What S3 says: all keys in order, those that have the delimiter after the prefix as one.
    fn expected(keys: &BTreeSet<String>, wanted: &Wanted) -> (Vec<String>, bool) {
        let mut found: Vec<String> = Vec::new();
        for key in keys.iter().filter(|key| key.starts_with(&wanted.prefix)) {
            let entry = wanted.common(key).unwrap_or(key);
            if entry > &*wanted.after && found.last().is_none_or(|last| last != entry) {
                found.push(entry.to_owned());
            }
        }
        let more = found.len() > wanted.limit;
        found.truncate(wanted.limit);
        (found, more)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]
        #[test]
        fn keys_come_as_s3_lists_them(
            keys in proptest::collection::btree_set("[ab.-]{1,2}(/[ab.-]{1,2}){0,2}", 0..14),
            prefix in "([ab.-]{1,2}/)?[ab.-]{0,2}",
            delimiter in proptest::option::of(prop_oneof![Just("/".to_owned()), Just("b".to_owned())]),
            (page, limit) in (1..4_usize, 1..6_usize),
            most in prop_oneof![Just(MOST_LOOKED_AT), 1..4_usize],
        ) {
            let is_name = |name: &str| name != "." && name != "..";
            // A file and a directory can't have the same name.
            let is_free = |key: &String| !keys.iter().any(|other| other.starts_with(&format!("{key}/")));
            let keys: BTreeSet<String> =
                keys.iter().filter(|key| key.split('/').all(is_name) && is_free(key)).cloned().collect();
            let parents = keys.iter().flat_map(|key| key.match_indices('/').map(|(at, _)| format!("/b/{}", &key[..at])));
            let directories = parents.chain(["/b".to_owned()]).collect();
            let bucket = Bucket { files: keys.iter().map(|key| format!("/b/{key}")).collect(), directories, page };
            let mut wanted = Wanted { prefix, delimiter, after: String::new(), limit };
            let (whole, _) = expected(&keys, &Wanted { limit: usize::MAX, ..wanted.clone() });
            let mut all = Vec::new();
            // Page after page, to the end.
            loop {
                let (found, next) = list(&bucket, "/b", &wanted, most).now_or_never().unwrap().unwrap();
                let names: Vec<String> = found.iter().map(|listed| listed.key().to_owned()).collect();
                if most == MOST_LOOKED_AT {
                    let page = (names.clone(), next.is_some());
                    prop_assert_eq!(page, expected(&keys, &wanted), "{:?} of {:?}", wanted, keys);
                }
                prop_assert!(names.len() <= limit);
                all.extend(names);
                let Some(next) = next else { break };
                prop_assert!(next > wanted.after, "{:?} goes on after {:?}", wanted, next);
                wanted.after = next;
            }
            prop_assert_eq!(all, whole, "{:?} of {:?}", wanted, keys);
        }
    }

    fn bucket(files: &[&str], directories: &[&str]) -> Bucket {
        let all = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect();
        Bucket { files: all(files), directories: all(directories), page: 1_000 }
    }

    #[test]
    fn a_prefix_that_no_key_can_have_lists_none() {
        let bucket = bucket(&["/b/a/x"], &["/b", "/b/a", "/b/.", "/b/a/.."]);
        let keys = |prefix: &str| {
            let wanted = Wanted { prefix: prefix.into(), limit: 10, ..Wanted::default() };
            let (found, next) = list(&bucket, "/b", &wanted, 10).now_or_never().unwrap().unwrap();
            assert_eq!(next, None);
            found.iter().map(|listed| listed.key().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(keys("a/"), ["a/x"]);
        for prefix in ["a//", "/", "//a", "./", "a/../", "a/./x", "a/\0/", &format!("{}/", "a".repeat(256))] {
            assert_eq!(keys(prefix), [""; 0], "{prefix:?}");
        }
    }

    #[test]
    fn a_page_ends_after_many_keys_with_the_same_beginning() {
        let files: Vec<String> =
            (10..40).map(|number| format!("/b/a-{number}")).chain(["/b/b".into()]).collect();
        let bucket = bucket(&files.iter().map(String::as_str).collect::<Vec<_>>(), &["/b"]);
        let mut wanted = Wanted { delimiter: Some("-".into()), limit: 10, ..Wanted::default() };
        let mut pages = Vec::new();
        loop {
            let (found, next) = list(&bucket, "/b", &wanted, 12).now_or_never().unwrap().unwrap();
            pages.push(found.iter().map(|listed| listed.key().to_owned()).collect::<Vec<_>>());
            let Some(next) = next else { break };
            wanted.after = next;
        }
        assert_eq!(pages, [vec!["a-"], vec![], vec!["b"]]);
    }
}
