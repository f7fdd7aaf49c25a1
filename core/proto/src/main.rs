//! Compiles the control plane's Protobuf schema into the checked-in files next to it: Rust types for prost,
//! and descriptors for gRPC reflection. This keeps the schema compiler off the critical path of a normal
//! build.

use std::error::Error;
use std::fs;
use std::path::Path;

const HERE: &str = env!("CARGO_MANIFEST_DIR");

fn main() -> Result<(), Box<dyn Error>> {
    for (name, bytes) in compiled()? {
        fs::write(Path::new(HERE).join(name), bytes)?;
    }
    Ok(())
}

/// The name and contents of a generated file.
type Compiled = (&'static str, Vec<u8>);

fn compiled() -> Result<[Compiled; 2], Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([HERE])?;
    compiler.include_source_info(true).open_file("cairn.proto")?;
    let mut config = prost_build::Config::new();
    // Keys must not be printed.
    config.skip_debug([".cairn.v1.TokenKey"]);
    let set = compiler.file_descriptor_set();
    let modules =
        set.file.into_iter().map(|file| (prost_build::Module::from_protobuf_package_name("cairn.v1"), file));
    let types = config.generate(modules.collect())?.into_values().collect::<String>();
    Ok([("cairn.v1.rs", types.into_bytes()), ("cairn.descriptors", compiler.encode_file_descriptor_set())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_match_the_schema() {
        for (name, bytes) in compiled().unwrap() {
            let there = fs::read(Path::new(HERE).join(name)).unwrap();
            assert!(there == bytes, "core/proto/{name} is out of date: run `cargo run -p cairn-schemas`");
        }
    }
}
