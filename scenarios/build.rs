//! Embeds the regression plans, which the `kept` profile varies, and the definitions of the hand-written
//! mutants.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rustc-env=BASE_PROFILE={}", env::var("PROFILE").unwrap_or_default());
    let here = PathBuf::from(env::var("CARGO_MANIFEST_DIR").unwrap_or_default());
    let out = PathBuf::from(env::var("OUT_DIR").unwrap_or_default());
    let plans: String = files(&here.join("regressions"), "json")?
        .iter()
        .map(|path| format!("    include_str!({path:?}),\n"))
        .collect();
    fs::write(out.join("kept.rs"), format!("/// Each file's text.\nconst FILES: &[&str] = &[\n{plans}];\n"))?;
    let texts = files(&here.join("defects"), "txt")?.into_iter().map(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        format!("    (\"scenarios/defects/{name}\", include_str!({path:?})),\n")
    });
    let texts: String = texts.collect();
    fs::write(
        out.join("defects.rs"),
        format!("/// Each file's path and text.\nconst FILES: &[(&str, &str)] = &[\n{texts}];\n"),
    )
}

/// Returns the sorted paths of the files in `directory` that have `extension`.
fn files(directory: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    println!("cargo::rerun-if-changed={}", directory.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|its| its == extension) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
