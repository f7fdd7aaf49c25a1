//! Expands the table of requests into the enum and everything that depends only on a request's kind.

/// The table starts with a `$`, which the nested macro needs for its own parameters.
macro_rules! requests {
    ($d:tt $(
        $(#[$doc:meta])* $name:ident $({ $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })? => {
            rpc: $rpc:ident($request:ident) -> $reply:ident, $module:ident { $($reply_variant:ident),* },
            line: ($($line:tt)*),
            rules: $rules:expr,
            paths: $paths:expr,
        }
    )*) => {
        /// A request from a client to the master. Paths are absolute.
        #[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
        pub enum MasterRequest {
            $($(#[$doc])* $name $({ $($(#[$field_doc])* $field: $type,)* })?,)*
        }

        #[allow(unused_variables, reason = "an entry uses only some of its fields")]
        impl MasterRequest {
            /// The names of all request variants.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Returns the name of the request's variant.
            pub fn name(&self) -> &'static str {
                match self {
                    $(MasterRequest::$name { .. } => stringify!($name),)*
                }
            }

            /// Returns the properties of this request.
            pub fn rules(&self) -> Rules<'_> {
                match self {
                    $(MasterRequest::$name { $($($field),*)? } => $rules,)*
                }
            }

            /// The paths that the request names. It is empty for a request that names files only by id, and
            /// for a mount's batched changes.
            pub fn paths(&self) -> Vec<&str> {
                match self {
                    $(MasterRequest::$name { $($($field),*)? } => collect_paths($paths),)*
                }
            }
        }

        #[allow(unused_variables, reason = "an entry uses only some of its fields")]
        impl core::fmt::Display for MasterRequest {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                match self {
                    $(MasterRequest::$name { $($($field),*)? } => write!(f, $($line)*),)*
                }
            }
        }

        /// Passes the RPC of every request to the macro `then`, so that the Protobuf conversions stay in
        /// `wire`.
        macro_rules! with_rpcs {
            ($d then:ident, $d dollar:tt) => {
                $d then! {
                    $d dollar
                    $($rpc = $name { $($($field),*)? }, $request -> $reply: $module { $($reply_variant),* };)*
                }
            };
        }
        pub(crate) use with_rpcs;
    };
}

pub(super) use requests;
