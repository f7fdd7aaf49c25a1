//! Converts every control-plane message to and from its Protobuf type.
//!
//! Conversion to Protobuf cannot fail. Conversion from Protobuf validates: a value that is missing, unknown,
//! out of range or too long yields a [`ConvertError`], never a default. The macros below rely on Protobuf
//! fields having the same names as the core fields.

mod acl;
mod envelope;
mod error;
mod feed;
mod field;
mod located;
mod part;
mod quota;
mod rpc;
mod session;
mod standby;
mod versions;

pub use envelope::{decode_control, decode_reply, encode_control, encode_reply};
pub use rpc::{RequestOptions, Rpc, request_from_proto, request_to_proto};

use super::proto;
use crate::message::{FromServer, ToServer};

/// The largest encoded message of the control plane in bytes.
pub const MAX_CONTROL_BYTES: usize = 16 * 1024 * 1024;
/// The longest string in bytes: twice the longest path.
pub const MAX_STRING_BYTES: usize = 8 * 1024;

/// An error from converting or decoding a control-plane message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// A required field is missing, or has a variant from a newer release.
    #[error("{0} is missing or unknown")]
    Missing(&'static str),
    /// A number does not fit.
    #[error("{field} is out of range: {value}")]
    OutOfRange {
        /// The name of the field.
        field: &'static str,
        /// The invalid value.
        value: u64,
    },
    /// The value is not a known variant of the enum.
    #[error("{field} has the unknown value {value}")]
    UnknownEnum {
        /// The name of the field.
        field: &'static str,
        /// The invalid value.
        value: i32,
    },
    /// A string or list is longer than allowed.
    #[error("{field} has {length} items or bytes, more than allowed")]
    TooLong {
        /// The name of the field.
        field: &'static str,
        /// The actual length.
        length: usize,
    },
    /// The fields of a value are inconsistent with each other.
    #[error("{0} has inconsistent fields")]
    Inconsistent(&'static str),
    /// The reply type does not match the request.
    #[error("reply does not belong to a {0} request")]
    WrongReply(&'static str),
    /// The bytes are not a Protobuf message of this schema.
    #[error("message is malformed")]
    Malformed,
    /// The message as a whole is larger than [`MAX_CONTROL_BYTES`].
    #[error("message of {0} bytes is too large")]
    TooLarge(usize),
    /// The message belongs to the data plane.
    #[error("not a control-plane message")]
    WrongPlane,
}

/// Converts a core type to and from its Protobuf form `P`.
trait Wire<P>: Sized {
    /// The maximum length of a list of this type.
    const MAX_LIST_LEN: usize = 1_024;

    fn to_proto(&self) -> P;
    fn from_proto(proto: P, field: &'static str) -> Result<Self, ConvertError>;
}

/// Implements `Wire` for a struct whose Protobuf fields have the same names. `if check` rejects decoded
/// values that fail `check`. `as encode, decode` names functions that adjust the Protobuf value after
/// encoding and before decoding, for fields that have a different meaning on the wire. `and field` names a
/// Protobuf field that only these functions use.
macro_rules! record {
    ($core:ident = $proto:path { $($field:ident),* } $(and $derived:ident)* $(max $max:literal)? $(if $check:path)? $(as $encode:ident, $decode:ident)?) => {
        impl Wire<$proto> for $core {
            $(const MAX_LIST_LEN: usize = $max;)?

            fn to_proto(&self) -> $proto {
                use $proto as Proto;
                let proto = Proto { $($field: Wire::to_proto(&self.$field),)* $($derived: Default::default(),)* };
                $(let proto = $encode(proto);)?
                proto
            }

            fn from_proto(proto: $proto, _field: &'static str) -> Result<Self, ConvertError> {
                $(let proto = $decode(proto);)?
                let value = $core { $($field: Wire::from_proto(proto.$field, stringify!($field))?),* };
                $(if !$check(&value) {
                    return Err(ConvertError::Inconsistent(_field));
                })?
                Ok(value)
            }
        }

        required!($core = $proto);
    };
}

/// Implements `Wire` for a required field of a message type.
macro_rules! required {
    ($core:ident = $proto:path) => {
        impl Wire<Option<$proto>> for $core {
            fn to_proto(&self) -> Option<$proto> {
                Some(Wire::to_proto(self))
            }

            fn from_proto(proto: Option<$proto>, field: &'static str) -> Result<Self, ConvertError> {
                Wire::from_proto(proto.ok_or(ConvertError::Missing(field))?, field)
            }
        }
    };
}

/// Implements `Wire` for an enum without data. The Protobuf enum is open, and its zero value is rejected.
macro_rules! plain_enum {
    ($core:ident = $proto:path { $($variant:ident),* }) => {
        impl Wire<i32> for $core {
            fn to_proto(&self) -> i32 {
                use $proto as Proto;
                (match self { $($core::$variant => Proto::$variant),* }) as i32
            }

            fn from_proto(proto: i32, field: &'static str) -> Result<Self, ConvertError> {
                use $proto as Proto;
                match Proto::try_from(proto) {
                    $(Ok(Proto::$variant) => Ok($core::$variant),)*
                    _ => Err(ConvertError::UnknownEnum { field, value: proto }),
                }
            }
        }
    };
}

/// Implements `Wire` for an enum with data, as a message with one oneof named `body` whose cases are named
/// after the variants. A variant is a unit (`unit A, B;`), holds one value (`value C, D;`), or has fields
/// that map to a message of its own (`E(path) { … }`).
macro_rules! variants {
    (
        $core:ident = $proto:path, $body:path;
        unit $($unit:ident),*;
        value $($value:ident),*;
        $($variant:ident($message:path) { $($field:ident),* })*
    ) => {
        impl Wire<$proto> for $core {
            fn to_proto(&self) -> $proto {
                use $body as Body;
                let body = match self {
                    $($core::$unit => Body::$unit(super::proto::Empty {}),)*
                    $($core::$value(value) => Body::$value(Wire::to_proto(value)),)*
                    $($core::$variant { $($field),* } => {
                        use $message as Message;
                        Body::$variant(Message { $($field: Wire::to_proto($field)),* })
                    })*
                };
                use $proto as Proto;
                Proto { body: Some(body) }
            }

            fn from_proto(proto: $proto, field: &'static str) -> Result<Self, ConvertError> {
                use $body as Body;
                Ok(match proto.body.ok_or(ConvertError::Missing(field))? {
                    $(Body::$unit(_) => $core::$unit,)*
                    $(Body::$value(value) => $core::$value(Wire::from_proto(value, stringify!($value))?),)*
                    $(Body::$variant(message) => {
                        $core::$variant { $($field: Wire::from_proto(message.$field, stringify!($field))?),* }
                    })*
                })
            }
        }

        required!($core = $proto);
    };
}

use {plain_enum, record, required, variants};

/// Converts a chunkserver's session message to Protobuf.
pub fn from_server_to_proto(message: &FromServer) -> proto::FromServer {
    Wire::to_proto(message)
}

/// The inverse of [`from_server_to_proto`].
pub fn from_server_from_proto(message: proto::FromServer) -> Result<FromServer, ConvertError> {
    Wire::from_proto(message, "FromServer")
}

/// Converts a master's session message to Protobuf.
pub fn to_server_to_proto(message: &ToServer) -> proto::ToServer {
    Wire::to_proto(message)
}

/// The inverse of [`to_server_to_proto`].
pub fn to_server_from_proto(message: proto::ToServer) -> Result<ToServer, ConvertError> {
    Wire::from_proto(message, "ToServer")
}
