//! Cairn behind the interface of S3: a bucket is a directory, an object a file, and what is stored by one door is seen through the other.
//!
//! A gateway has no state of its own, so that there can be any number of them. What an object has and a file does not is noted with the
//! file; access keys and unfinished uploads are files below `.s3` of the gateways' root.

mod absent_configs;
mod answers;
mod checks;
mod conditions;
mod door;
mod errors;
mod expires;
mod ids;
mod keys;
mod names;
mod notes;
mod objects;
mod rights;
mod server;
mod service;
mod store;
mod sums;
mod sweep;
mod ttl_cache;
mod uploads;

pub use keys::{AccessKey, Keys};
pub use rights::set_public;
pub use server::{Gateway, GatewayError, GatewayOptions, Serving};

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use axum::http::request::Parts;
    use cairn_client::{FileId, FileStatus};

    pub(crate) fn request(method: &str, target: &str, headers: &[(&str, &str)]) -> Parts {
        let request = Request::builder().method(method).uri(target);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    /// An empty file.
    pub(crate) fn status() -> FileStatus {
        FileStatus { id: FileId(1), mode: 0o644, replication: 3, ..FileStatus::default() }
    }
}
