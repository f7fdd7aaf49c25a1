//! The format of results, which the Java class `Decoder` reads. One array per call avoids a JNI call per
//! field.
//!
//! Numbers are big-endian, and byte strings and lists begin with a 32-bit count. A *symbol* is a string that
//! tends to repeat, such as an owner: its 32-bit number, followed by the string if this is its first use.

use std::collections::HashMap;

use cairn_client::{BlockLocation, FileKind, FileStatus, name};

const HAS_ACL: u8 = 1;
const HAS_WRITER: u8 = 2;
const IS_WRITE_DENIED: u8 = 4;
const HAS_CRC: u8 = 8;
const IS_IN_SNAPSHOT: u8 = 16;

#[derive(Default)]
pub(crate) struct Encoder<'a> {
    pub(crate) output: Vec<u8>,
    symbols: HashMap<&'a str, usize>,
}

impl<'a> Encoder<'a> {
    pub(crate) fn byte(&mut self, value: u8) {
        self.output.push(value);
    }

    pub(crate) fn short(&mut self, value: u16) {
        self.output.extend(value.to_be_bytes());
    }

    pub(crate) fn count(&mut self, value: usize) {
        self.output.extend(u32::try_from(value).expect("a reply has fewer than 2^32 items").to_be_bytes());
    }

    pub(crate) fn long(&mut self, value: u64) {
        self.output.extend(value.to_be_bytes());
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        self.count(value.len());
        self.output.extend_from_slice(value);
    }

    fn symbol(&mut self, text: &'a str) {
        let unused = self.symbols.len();
        let number = *self.symbols.entry(text).or_insert(unused);
        self.count(number);
        if number == unused {
            self.bytes(text.as_bytes());
        }
    }

    pub(crate) fn status(&mut self, status: &'a FileStatus) {
        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        self.bytes(&name::unescape(&status.path));
        self.byte(match status.kind {
            _ if status.directory => b'd',
            FileKind::Regular => b'f',
            FileKind::Link => b'l',
            _ => b's',
        });
        self.byte(
            flag(status.acl.is_some() || status.default_acl.is_some(), HAS_ACL)
                | flag(status.has_exclusive_writer(), HAS_WRITER)
                | flag(status.write_access.is_denied, IS_WRITE_DENIED)
                | flag(status.known_crc().is_some(), HAS_CRC)
                | flag(status.node.of_present() != status.node, IS_IN_SNAPSHOT),
        );
        self.long(status.node.0);
        self.long(if status.directory { 0 } else { status.length });
        self.long(status.chunk_bytes);
        self.long(status.modified.0);
        self.short(status.mode);
        self.byte(status.replication);
        self.output.extend(status.crc.to_be_bytes());
        self.symbol(&status.owner);
        self.symbol(&status.group);
        if status.kind == FileKind::Link {
            self.bytes(&name::unescape_target(&status.notes));
        }
    }

    pub(crate) fn blocks(&mut self, blocks: &'a [BlockLocation]) {
        self.count(blocks.len());
        for block in blocks {
            self.long(block.offset);
            self.long(block.length);
            self.count(block.replicas.len());
            for replica in &block.replicas {
                self.symbol(&replica.host);
                self.symbol(&replica.address.0);
                self.symbol(&replica.rack);
            }
        }
    }
}
