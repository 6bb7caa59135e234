//! The virtual environment of Python's rows, with a release build of this tree's package.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// The build tool and the peers. The package's own dependencies come with its wheel.
const PACKAGES: [&str; 4] = ["maturin", "grpcio", "pydantic", "pyzmq"];
/// Installs the versions that the tests use.
const PIP_INSTALL: [&str; 5] =
    ["install", "--quiet", "--disable-pip-version-check", "--constraint", "tests/requirements.txt"];

/// The environment in `target/wide`.
pub(super) struct Venv {
    /// The repository.
    root: PathBuf,
    /// The folder of the environment, the wheel and the generated module.
    out: PathBuf,
}

impl Venv {
    /// Creates the environment if it is missing. It always builds and installs the package, so that no stale one is measured.
    pub(super) fn prepare() -> Result<Self, String> {
        let package = Path::new(env!("CARGO_MANIFEST_DIR"));
        let root = package.ancestors().nth(2).ok_or("the package is outside the repository")?;
        let venv = Self { root: root.to_owned(), out: root.join("target/wide") };
        eprintln!("preparing Python in {}", venv.out.display());

        if !venv.program("pip").exists() {
            run(Command::new("python3").args(["-m", "venv"]).arg(venv.out.join("venv")))?;
        }
        run(venv.tool("pip").args(PIP_INSTALL).args(PACKAGES))?;
        let wheel = venv.build_wheel()?;
        // pip would keep an installed package that has the same version.
        run(venv.tool("pip").args(["uninstall", "--quiet", "--quiet", "--yes", "ucrpc"]))?;
        run(venv.tool("pip").args(PIP_INSTALL).arg(wheel))?;

        let generated = venv.out.join("generated");
        fs::create_dir_all(&generated).map_err(|error| format!("cannot create {}: {error}", generated.display()))?;
        run(venv
            .python()
            .current_dir(package.join("proto"))
            .args(["-m", "ucrpc.gen", "wide.proto", "-o"])
            .arg(generated))?;
        Ok(venv)
    }

    /// A server or a client with this role.
    pub(super) fn child(&self, role: &str) -> Command {
        let folders = [self.root.join("python/benches"), self.out.join("generated")];
        let mut command = self.python();
        command.env("PYTHONPATH", env::join_paths(folders).unwrap_or_default()).args(["-m", "wide", role]);
        command
    }

    /// An interpreter that imports `module`, and prints its CPU time.
    pub(super) fn importing(&self, module: &str) -> Command {
        let mut command = self.python();
        command.args(["-c", &format!("import {module}, time; print(time.process_time())")]);
        command
    }

    fn build_wheel(&self) -> Result<PathBuf, String> {
        let dist = self.out.join("dist");
        let _ = fs::remove_dir_all(&dist);
        let mut maturin = self.tool("maturin");
        // `cargo run` sets these for this package. Some build scripts watch them, and would run again whenever they differ.
        let is_ours =
            |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR";
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_ours)) {
            maturin.env_remove(name);
        }
        run(maturin.args(["build", "--release", "--interpreter"]).arg(self.program("python")).arg("--out").arg(&dist))?;
        let wheel = fs::read_dir(&dist).into_iter().flatten().flatten().next();
        Ok(wheel.ok_or("maturin has built no wheel")?.path())
    }

    fn program(&self, name: &str) -> PathBuf {
        self.out.join("venv/bin").join(name)
    }

    /// A program of the environment, which runs in the folder of the package's sources.
    fn tool(&self, name: &str) -> Command {
        let mut command = Command::new(self.program(name));
        command.current_dir(self.root.join("python"));
        command
    }

    fn python(&self) -> Command {
        let mut command = Command::new(self.program("python"));
        // The threads of OpenBLAS spin after NumPy's import. The other two could hide the installed package, and remove assertions.
        command.env("OPENBLAS_NUM_THREADS", "1").env_remove("PYTHONPATH").env_remove("PYTHONOPTIMIZE");
        command
    }
}

/// Runs a step of the preparation. Its output goes to stderr, because stdout is for the report.
fn run(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().display().to_string();
    let status = command.stdout(io::stderr()).status().map_err(|error| format!("cannot start {program}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("cannot prepare Python: {program} ended with {status}")) }
}
