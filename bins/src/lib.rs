//! Code shared by the Cairn programs: daemon entry points, master tools, and exit codes.

mod audit;
mod authority;
mod backup;
mod compactor;
mod daemon;
mod encryption;
mod gateway;
mod inspect;
mod log;
mod manual;
mod master_tool;
mod process;
mod replay;
mod settings;

pub use authority::read_invitation;
pub use daemon::{
    ChunkserverArgs, ChunkserverTool, MasterArgs, check_chunkserver, join_volumes, run_chunkserver,
    run_master, start_master,
};
pub use gateway::{GatewayArgs, run_gateway};
pub use manual::commands;
pub use master_tool::{MasterTool, run_tool};
