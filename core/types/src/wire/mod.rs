//! The wire formats: Protobuf for the control plane and frames for the data plane. All encoding and decoding
//! of messages happens here.
//!
//! The decoders accept untrusted input. They bound every length before allocating, never panic, and return
//! only consistent messages. For example, a grant has one address per replica, and a payload matches its
//! checksums.

pub mod control;
pub mod frame;
mod shape;
#[cfg(test)]
mod strategy;
#[cfg(test)]
mod tests;

/// The Protobuf types generated from `proto/cairn.proto` by `cargo run -p cairn-schemas`. The runtime
/// implements the services.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod proto {
    include!("../../../proto/cairn.v1.rs");

    impl core::fmt::Debug for TokenKey {
        fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
            write!(f, "TokenKey({:x})", self.number)
        }
    }

    /// `proto/cairn.proto` as an encoded `FileDescriptorSet`, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../../../proto/cairn.descriptors");
}
