# Common development commands.

# Check formatting, lints and doc comments, and that the core builds without std.
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- -D warnings
    cargo doc --workspace --no-deps
    cargo check -p cairn-core --target x86_64-unknown-none

# Run the default tests. `.ci/run slow-tests` runs the others.
test:
    cargo test --workspace

# Start a single-process development cluster.
dev *args:
    cargo run -- dev {{args}}

# Run the simulation with many seeds: `just sweep --seeds 2000`.
sweep *args:
    cargo run --release -p scenarios --bin cairn-sim -- sweep {{args}}

# Replay one seed: `just replay --seed 17`. Add `--full` for its whole trace.
replay *args:
    cargo run --release -p scenarios --bin cairn-sim -- replay {{args}}

# Generate an HTML page that explains one run: `just explain --seed 1`.
explain *args:
    cargo run --release -p scenarios --bin cairn-sim -- explain {{args}}

# Check that the simulation detects every hand-written mutant.
mutants *args:
    cargo run --release -p scenarios --bin cairn-sim -- mutants {{args}}

# Inject faults into a cluster of real processes.
chaos *args:
    cargo run --release -- chaos {{args}}

# Measure throughput and compare it with this machine's baseline.
bench *args:
    cargo run --release -- bench {{args}}

# Fuzz one decoder, guided by coverage: `just fuzz frame`. See core/fuzz/README.md.
fuzz target *args:
    cd core && cargo fuzz run -s none {{target}} -- -max_total_time=60 -max_len=2048 -malloc_limit_mb=64 {{args}}
