//! Stores a file, reads it back and lists its directory:
//! `cargo run -p cairn-client --example tour -- 127.0.0.1:7400`.

use cairn_client::Cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let master = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".into());
    let cluster = Cluster::connect([master]);
    cluster.mkdir("/tour", true, 0o755).await?;

    let mut file = cluster.create("/tour/letter").replace(true).await?;
    for line in 1..=1000 {
        file.write_all(format!("line {line}\n").as_bytes()).await?;
    }
    // The file appears only now, atomically.
    let status = file.close().await?;

    // Reads can start anywhere and run concurrently. Every byte is verified.
    let reader = cluster.open("/tour/letter").await?;
    let middle = reader.read_at(status.length / 2, 30).await?;

    // Concatenation moves no data, so it is fast at any size.
    cluster.concat(["/tour/letter", "/tour/letter"], "/tour/twice", true, 0o644).await?;
    let mut text = String::new();
    cluster.open("/tour/twice").await?.read_to_string(&mut text).await?;

    let mut out = tokio::io::stdout();
    let mut report = format!("{} lines; bytes from the middle: {middle:?}\n", text.lines().count());
    for entry in cluster.list("/tour").all().await? {
        report.push_str(&format!("{} has {} bytes\n", entry.path, entry.length));
    }
    out.write_all(report.as_bytes()).await?;
    Ok(out.flush().await?)
}
