//! The native library of the Hadoop connector: the methods of the Java class `cairn.hadoop.Native`.
//!
//! Each method is a thin wrapper of the client library. The Java sources in `java/` add the rules of HDFS,
//! and `packaging/hadoop` puts both into one jar.

#[macro_use]
mod call;

mod attributes;
mod encoding;
mod failure;
mod handles;
mod listing;
mod namespace;
mod reader;
mod sessions;
mod writer;
