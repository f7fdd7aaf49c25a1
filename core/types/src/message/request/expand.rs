//! Expands the table of requests into the enum and everything that depends only on a request's kind.

/// The table starts with a `$`, which the nested macro needs for its own parameters.
macro_rules! requests {
    ($d:tt $(
        $(#[$doc:meta])* $name:ident $({ $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })? => {
            route: $route:ident,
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

        /// The requests, divided by the way that the master handles them. Each handler matches on the enum of
        /// one route without a wildcard, so a request without a handler does not compile.
        #[doc(hidden)]
        pub mod routed {
            use super::*;

            routes! { $d $($route [$name $({ $($field: $type,)* })?];)* }

            impl From<MasterRequest> for Routed {
                fn from(request: MasterRequest) -> Routed {
                    match request {
                        $(MasterRequest::$name { $($($field),*)? } => Routed::$route(by_route::$route::$name { $($($field),*)? }),)*
                    }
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

/// Sorts the table's variants into one enum per route.
macro_rules! routes {
    ($d:tt $(
        $(Read $read:tt)?
        $(Verbatim [$verbatim:ident { $($field:ident: $type:ty,)* }])?
        $(Change $change:tt)?
        $(Component $component:tt)?;
    )*) => {
        #[derive(Debug)]
        pub enum Routed {
            /// `read_catalog` computes the reply.
            Read(ReadRequest),
            /// The master logs the `Change` that has the request's name and fields, and the caller's
            /// identity. It needs no code for this request.
            Verbatim(VerbatimRequest),
            /// `to_change` converts the request into a `Change`.
            Change(ChangeRequest),
            /// `route_to_component` passes the request on, because it needs more than the catalog.
            Component(ComponentRequest),
        }

        route_enum! { #[derive(Clone, Debug, Hash)] ReadRequest $($($read)?)* }
        route_enum! { #[derive(Debug)] VerbatimRequest $($([$verbatim { $($field: $type,)* }])?)* }
        route_enum! { #[derive(Clone, Debug)] ChangeRequest $($($change)?)* }
        route_enum! { #[derive(Debug)] ComponentRequest $($($component)?)* }

        mod by_route {
            pub(super) use super::{
                ChangeRequest as Change, ComponentRequest as Component, ReadRequest as Read,
                VerbatimRequest as Verbatim,
            };
        }

        /// Converts a `VerbatimRequest` into the variant of the enum `change`, which this crate cannot name.
        #[doc(hidden)]
        #[macro_export]
        macro_rules! verbatim_change {
            ($d request:expr, $d change:ident, $d identity:expr) => {
                match $d request {
                    $($(VerbatimRequest::$verbatim { $($field),* } => {
                        $d change::$verbatim { identity: $d identity, $($field),* }
                    })?)*
                }
            };
        }
    };
}

macro_rules! route_enum {
    (#[$derive:meta] $enum:ident $([$name:ident $({ $($field:ident: $type:ty,)* })?])*) => {
        #[$derive]
        pub enum $enum {
            $($name $({ $($field: $type,)* })?,)*
        }

        impl From<$enum> for MasterRequest {
            fn from(request: $enum) -> MasterRequest {
                match request {
                    $($enum::$name { $($($field),*)? } => MasterRequest::$name { $($($field),*)? },)*
                }
            }
        }
    };
}

pub(super) use {requests, route_enum, routes};
