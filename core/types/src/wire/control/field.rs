//! Protobuf conversions of scalars, strings, ids, options and lists.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::{ConvertError, MAX_STRING_BYTES, Wire};
use crate::access::{MAX_TICKET_BYTES, Secret, Ticket, Token, Tokens};
use crate::codec;
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClientId, ClusterId, ExclusiveWriter, FileId, ProcessId,
    RequestId, ServerId, SessionId, TrashId, UploadId, VolumeId, WriterId,
};
use crate::message::{KeyId, PackKey, VersionId};
use crate::time::UnixMs;

macro_rules! identical {
    ($($type:ty),*) => {$(
        impl Wire<$type> for $type {
            fn to_proto(&self) -> $type {
                *self
            }

            fn from_proto(proto: $type, _field: &'static str) -> Result<Self, ConvertError> {
                Ok(proto)
            }
        }
    )*};
}

macro_rules! narrowed {
    ($($type:ty),*) => {$(
        impl Wire<u32> for $type {
            fn to_proto(&self) -> u32 {
                u32::from(*self)
            }

            fn from_proto(proto: u32, field: &'static str) -> Result<Self, ConvertError> {
                <$type>::try_from(proto).map_err(|_| ConvertError::OutOfRange { field, value: proto.into() })
            }
        }
    )*};
}

macro_rules! newtypes {
    ($inner:ty: $($type:ident),*) => {$(
        impl Wire<$inner> for $type {
            fn to_proto(&self) -> $inner {
                self.0
            }

            fn from_proto(proto: $inner, _field: &'static str) -> Result<Self, ConvertError> {
                Ok($type(proto))
            }
        }
    )*};
}

identical!(u32, u64, i64, bool);
narrowed!(u8, u16);
newtypes!(u32: ChunkVersion);
newtypes!(u64: PackKey, VersionId);
newtypes!(u64: BootId, ChunkId, ClientId, ClusterId, ExclusiveWriter, FileId, ProcessId, RequestId, ServerId, SessionId, TrashId,
    UnixMs, UploadId, VolumeId, WriterId);

/// The element type of `bytes` fields.
impl Wire<u8> for u8 {
    const MAX_LIST_LEN: usize = 16 * 1024;

    fn to_proto(&self) -> u8 {
        *self
    }

    fn from_proto(proto: u8, _field: &'static str) -> Result<Self, ConvertError> {
        Ok(proto)
    }
}

impl<const N: usize> Wire<Vec<u8>> for [u8; N] {
    fn to_proto(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        proto.try_into().map_err(|_| ConvertError::Missing(field))
    }
}

impl Wire<Vec<u8>> for Secret {
    fn to_proto(&self) -> Vec<u8> {
        self.0.to_proto()
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        Wire::from_proto(proto, field).map(Secret)
    }
}

impl Wire<Vec<u8>> for KeyId {
    fn to_proto(&self) -> Vec<u8> {
        self.0.to_proto()
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        Wire::from_proto(proto, field).map(KeyId)
    }
}

impl Wire<String> for String {
    fn to_proto(&self) -> String {
        self.clone()
    }

    fn from_proto(proto: String, field: &'static str) -> Result<Self, ConvertError> {
        if proto.len() > MAX_STRING_BYTES {
            return Err(ConvertError::TooLong { field, length: proto.len() });
        }
        Ok(proto)
    }
}

impl Wire<String> for Box<str> {
    fn to_proto(&self) -> String {
        String::from(&**self)
    }

    fn from_proto(proto: String, field: &'static str) -> Result<Self, ConvertError> {
        <String as Wire<String>>::from_proto(proto, field).map(String::into_boxed_str)
    }
}

impl Wire<Vec<u8>> for Tokens {
    fn to_proto(&self) -> Vec<u8> {
        self.to_bytes()
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        Tokens::from_bytes(&proto).ok_or(ConvertError::Inconsistent(field))
    }
}

impl Wire<Vec<u8>> for Option<Token> {
    fn to_proto(&self) -> Vec<u8> {
        Tokens::from(*self).to_bytes()
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        let tokens = Tokens::from_bytes(&proto).filter(|tokens| tokens.len() <= 1);
        Ok(tokens.ok_or(ConvertError::Inconsistent(field))?.at(0))
    }
}

impl Wire<Vec<u8>> for Ticket {
    fn to_proto(&self) -> Vec<u8> {
        codec::encode(self)
    }

    fn from_proto(proto: Vec<u8>, field: &'static str) -> Result<Self, ConvertError> {
        let ticket = codec::decode::<Ticket, MAX_TICKET_BYTES>(&proto).ok();
        ticket.filter(Ticket::is_valid).ok_or(ConvertError::Inconsistent(field))
    }
}

impl Wire<String> for Address {
    fn to_proto(&self) -> String {
        String::from(&*self.0)
    }

    fn from_proto(proto: String, field: &'static str) -> Result<Self, ConvertError> {
        // A DNS name has at most 253 bytes.
        if proto.len() > 300 {
            return Err(ConvertError::TooLong { field, length: proto.len() });
        }
        Ok(Address::new(&proto))
    }
}

impl<P, T: Wire<P>> Wire<P> for Box<T> {
    fn to_proto(&self) -> P {
        (**self).to_proto()
    }

    fn from_proto(proto: P, field: &'static str) -> Result<Self, ConvertError> {
        T::from_proto(proto, field).map(Box::new)
    }
}

impl<P, T: Wire<P>> Wire<Option<P>> for Option<T> {
    fn to_proto(&self) -> Option<P> {
        self.as_ref().map(Wire::to_proto)
    }

    fn from_proto(proto: Option<P>, field: &'static str) -> Result<Self, ConvertError> {
        proto.map(|proto| Wire::from_proto(proto, field)).transpose()
    }
}

impl<P, T: Wire<P>> Wire<Vec<P>> for Vec<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(Wire::to_proto).collect()
    }

    fn from_proto(proto: Vec<P>, field: &'static str) -> Result<Self, ConvertError> {
        if proto.len() > T::MAX_LIST_LEN {
            return Err(ConvertError::TooLong { field, length: proto.len() });
        }
        proto.into_iter().map(|item| Wire::from_proto(item, field)).collect()
    }
}
