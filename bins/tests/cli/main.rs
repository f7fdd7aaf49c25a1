//! The programs as users run them: real processes, real sockets, real disks.

mod cluster;
mod commands;
mod mount;
mod operations;
mod programs;
mod s3;
mod trials;
