"""The Python servers and clients of `cargo run --release -p wide`, which starts them.

`benches/wide/src/job.rs` describes how they talk to that program.
"""
