//! The public API of all releases of this library. `listing.rs` uses every released item, so a change that would break a released program
//! fails to compile here, and the error points at the line of the item. Additions pass, except for a field or variant of an exhaustive type.
//! `MasterRequest` and `MasterReply` may gain variants, as they have in every release.
//!
//! Fix the library, not the listing: keep the old name as an alias. At a release, append the new lines that `.ci/released-api` prints.
#![allow(dead_code, deprecated, unused_imports, reason = "the checks are compiled, and never called")]
#![allow(clippy::all, reason = "the listing repeats the released signatures")]

use cairn_client::membership::{Admission, Membership};
use cairn_client::*;
// Types that programs reach through fields and results, but cannot name. When one is renamed, import it here under its released name.
use cairn_core_types::access::acl::{AclError, Permissions, Qualifier, text::Tag};
use cairn_core_types::access::{
    Proof, Right, Role, Secret, ShardSource, TOKEN_BYTES, Ticket, TicketShard, Token, Tokens,
};
use cairn_core_types::config::SettingError;
use cairn_core_types::id::*;
use cairn_core_types::message::*;
use cairn_core_types::requests::Rules;
// The listing writes the library's own alias as `cairn_client::Result`.
use std::result::Result;

fn any<T>() -> T {
    unreachable!("the checks are never called")
}

macro_rules! exported {
    ($($name:ident)::+) => {
        const _: () = {
            use cairn_client::$($name)::+;
        };
    };
}

/// A function or constant with the released signature that forwards to the current one.
macro_rules! signature {
    ($item:item) => {
        const _: () = { $item };
    };
}

/// A program can await the function in a spawned task.
macro_rules! future_is_send {
    ($function:path $(, $parameter:ty)* $(,)?) => {
        signature!(fn f() {
            fn require_send(_: impl Send) {}
            require_send($function($(any::<$parameter>()),*));
        });
    };
}

macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {
        signature!(fn f() {
            fn require<T: $($bounds)+>() {}
            require::<$type>();
        });
    };
}

/// The struct has at least these fields. Raw pointers rule out coercions.
macro_rules! fields {
    ($type:ty { $($field:tt: $kind:ty),* }) => {
        signature!(fn f(value: &$type) {
            $(let _: *const $kind = &raw const value.$field;)*
        });
    };
}

/// The struct has exactly these fields.
macro_rules! exhaustive_struct {
    ($type:ident { $($field:tt: $kind:ty),* }) => {
        fields!($type { $($field: $kind),* });
        signature!(fn f() -> $type { $type { $($field: any()),* } });
    };
}

/// The enum has this variant, with at least these fields.
macro_rules! variant {
    ($type:ident::$variant:ident { $($field:tt: $kind:ty),* }) => {
        signature!(fn f(value: &$type) {
            let _ = matches!(value, $type::$variant { .. });
            $(if let $type::$variant { $field: field, .. } = value {
                let _: *const $kind = &raw const *field;
            })*
        });
    };
}

/// The enum has this variant, with exactly these fields.
macro_rules! exhaustive_variant {
    ($type:ident::$variant:ident { $($field:tt: $kind:ty),* }) => {
        variant!($type::$variant { $($field: $kind),* });
        signature!(fn f() -> $type { $type::$variant { $($field: any()),* } });
    };
}

/// The enum has exactly these variants.
macro_rules! exhaustive_enum {
    ($type:ident { $($variant:ident),* }) => {
        signature!(fn f(value: &$type) {
            match value {
                $($type::$variant { .. } => {})*
            }
        });
    };
}

include!("listing.rs");

// The generator does not read items behind a feature.
#[cfg(feature = "object_store")]
const _: () = {
    use cairn_client::object_store::CairnStore;
    implements!(CairnStore: Clone + ::object_store::ObjectStore);
    fn new(cluster: Cluster, root: impl Into<String>) -> CairnStore {
        CairnStore::new(cluster, root)
    }
};

#[test]
fn request_methods_describe_changes_retries_and_paths() {
    let describe =
        |request: MasterRequest| (request.is_change(), request.is_repeatable(), request.paths().join(" "));
    assert_eq!(describe(MasterRequest::Stat { path: "/a".into() }), (false, false, "/a".into()));
    let rename = MasterRequest::Rename { from: "/a".into(), to: "/b".into(), replace: false };
    assert_eq!(describe(rename), (true, false, "/a /b".into()));
    let remove = MasterRequest::RemoveMaster { address: Address::new("m1:7400") };
    assert_eq!(describe(remove), (true, true, String::new()));
}
