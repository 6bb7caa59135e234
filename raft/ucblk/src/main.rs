//! `ucblk`: a disk that survives its leader.

fn main() -> std::process::ExitCode {
    ucblk::cli::main(None)
}
