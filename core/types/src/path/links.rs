//! Resolves symbolic links for the interfaces other than a mount, where the kernel follows them.

use alloc::string::String;
use alloc::vec::Vec;

use crate::config::MAX_PATH_BYTES;

/// The maximum number of links followed for one path, which guards against cycles.
pub const MAX_LINKS: usize = 40;

/// Returns the path that a link at `path` points to. An absolute target starts at the cluster's root. Returns
/// `None` if the result is too long.
pub fn target_of(path: &str, link: &str) -> Option<String> {
    let link = crate::name::target_as_path(link);
    let mut names: Vec<&str> = Vec::new();
    if !link.starts_with('/') {
        names.extend(path.split('/').filter(|name| !name.is_empty()));
        names.pop();
    }
    for name in link.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop();
            }
            name => names.push(name),
        }
    }
    let mut target = String::new();
    for name in &names {
        target.push('/');
        target.push_str(name);
    }
    let target = if names.is_empty() { "/".into() } else { target };
    (target.len() <= MAX_PATH_BYTES).then_some(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_targets_resolve_relative_to_the_links_directory() {
        for (link, target) in [
            ("c", "/a/c"),
            ("../c", "/c"),
            ("./x//y/.", "/a/x/y"),
            ("../../..", "/"),
            ("/d/../e", "/e"),
            ("..", "/"),
        ] {
            assert_eq!(target_of("/a/b", link).as_deref(), Some(target), "{link}");
        }
        assert_eq!(target_of("/a/b", &"n/".repeat(MAX_PATH_BYTES)), None);
    }
}
