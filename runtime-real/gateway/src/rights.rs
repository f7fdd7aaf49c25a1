//! Who may do what: S3's lists in requests come down to permission bits, and buckets are looked into by who may.

use cairn_client::{ClientError, Cluster, FileStatus, MasterError, Replaces};
use s3s::dto::{BucketCannedACL, ObjectCannedACL};
use s3s::{S3Result, s3_error};

use crate::door::User;
use crate::errors::refused;
use crate::names::{Root, is_bucket};
use crate::notes::Notes;

/// Bits of one class: owner, group or others.
pub(crate) const READ: u16 = 4;
pub(crate) const WRITE: u16 = 2;
pub(crate) const SEARCH: u16 = 1;
/// In a directory with this bit, what is another's can't be replaced.
pub(crate) const STICKY: u16 = 0o1000;
/// What a directory has that everybody may look into.
const FOR_ALL: u16 = 0o055;
/// A bucket's directory has this bit if everybody may read it, who has no key too. The notes say so as well, but whoever may write to a bucket
/// can change these; permission bits are its owner's and root's.
pub(crate) const OPEN: u16 = 0o4000;

/// Whether whoever has no key may read a bucket.
pub(crate) fn is_open(bucket: &FileStatus) -> bool {
    bucket.mode & OPEN != 0 && Notes::of(bucket).public
}

/// The permission bits that a new bucket gets by its list, if it names any. Others are refused earlier.
pub(crate) fn of_bucket(acl: Option<&str>) -> Option<u16> {
    match acl {
        Some(BucketCannedACL::PRIVATE) => Some(0o700),
        Some(BucketCannedACL::AUTHENTICATED_READ) => Some(0o755),
        _ => None,
    }
}

/// Those of the directory that stands for an object with these.
pub(crate) fn of_marker(mode: u16) -> u16 {
    mode | (mode & 0o444) >> 2
}

impl User {
    /// Whether the bits of a file, or directory, let this user do something.
    pub(crate) fn may(&self, status: &FileStatus, needs: u16) -> bool {
        let class = match () {
            () if self.name == status.owner => 6,
            () if self.groups.contains(&status.group) => 3,
            () => 0,
        };
        self.name == "root" || status.mode >> class & needs == needs
    }

    /// Whether a directory is open to this user: to list it, or to go through it.
    pub(crate) fn may_enter(&self, directory: &FileStatus) -> bool {
        self.may(directory, READ) || self.may(directory, SEARCH)
    }

    /// A bucket's directory.
    pub(crate) async fn bucket(&self, bucket: &str) -> S3Result<FileStatus> {
        let path = self.root.bucket(bucket);
        let status = self.cluster.stat(&path).await.map_err(|error| refused(error, &path))?;
        if !status.directory {
            return Err(s3_error!(NoSuchBucket, "there is no such bucket"));
        }
        Ok(status)
    }

    /// The permission bits that an object gets by its list, if it names any. Others are refused earlier. The bucket's owner can read, replace and
    /// delete what others store in it anyhow.
    pub(crate) async fn of_object(&self, acl: Option<&str>, bucket: &str) -> S3Result<Option<u16>> {
        match acl {
            Some(ObjectCannedACL::PRIVATE) => Ok(Some(0o600)),
            Some(ObjectCannedACL::AUTHENTICATED_READ) => {
                if self.bucket(bucket).await?.mode & SEARCH == 0 {
                    let why = "nobody can read an object in a bucket that is not open to them: store it without authenticated-read";
                    return Err(s3_error!(NotImplemented, "{why}"));
                }
                Ok(Some(0o644))
            }
            _ => Ok(None),
        }
    }
}

/// Lets everybody read a bucket, who has no key too, as far as its files' permissions let others; or ends that. Only its owner and root can do
/// this.
pub async fn set_public(
    cluster: &Cluster,
    root: &str,
    bucket: &str,
    public: bool,
) -> cairn_client::Result<()> {
    let path = Root::new(root).bucket(bucket);
    let status = cluster.stat(&path).await?;
    if public && !(is_bucket(bucket) && status.directory) {
        let text = format!(
            "{path} is no bucket: that is a directory in {}, with a name that S3 permits",
            Root::new(root).path()
        );
        return Err(ClientError::Master(MasterError::InvalidArgument(text)));
    }
    let notes = Notes::of(&status);
    let (mode, before) = match public {
        true => (status.mode | OPEN | FOR_ALL, Some(notes.before.unwrap_or(status.mode & !OPEN))),
        // What was opened to all for this is closed again.
        false => (status.mode & !OPEN & !(FOR_ALL & !notes.before.unwrap_or(FOR_ALL)), None),
    };
    cluster.chmod(&path, mode).await?;
    let text = Notes { public, before, ..notes }.text();
    cluster.publish(&path, &path, Replaces::File(status.id), text).await.map(drop)
}

/// Gives the bit to buckets that everybody could read before there was one.
pub(crate) async fn keep_open(cluster: &Cluster, root: &Root) -> cairn_client::Result<()> {
    let mut listing = cluster.list(root.path());
    while let Some(page) = listing.next_page().await? {
        for status in page.iter().filter(|status| status.directory && Notes::of(status).public) {
            cluster.chmod(root.bucket(&status.path), status.mode | OPEN).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_kept_by_permission_bits() {
        assert_eq!(of_bucket(Some("private")), Some(0o700));
        assert_eq!(of_bucket(Some("authenticated-read")), Some(0o755));
        assert_eq!(of_bucket(None), None);
        assert_eq!([0o600, 0o644, 0o640].map(of_marker), [0o700, 0o755, 0o750]);
    }

    #[test]
    fn a_bucket_is_open_if_its_owner_says_so() {
        let notes = Notes { public: true, ..Notes::default() }.text();
        let bucket =
            |mode| FileStatus { directory: true, mode, notes: notes.clone(), ..crate::tests::status() };
        assert!(is_open(&bucket(0o4755)) && !is_open(&bucket(0o755)));
        assert!(!is_open(&FileStatus { notes: String::new(), ..bucket(0o4755) }));
    }
}
