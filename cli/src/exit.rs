//! Exit codes and error messages.

use std::{fmt, io, process::ExitCode};

use ucrpc::{
    Code, Status,
    transport::{Error, ErrorKind},
};

use crate::out;

/// What a command returns.
pub(crate) type Done = Result<(), Failure>;

/// The exit codes. [`HELP`] explains them to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Any other failure.
    Failed = 1,
    /// The command line is wrong.
    Usage = 2,
    /// The server cannot be reached, or an address cannot be listened on.
    Unreachable = 3,
    /// The connection to the server was lost.
    Lost = 4,
    /// The address asks for UCX, which does not work here.
    NoUcx = 5,
    /// The command ran, but calls failed or a check found errors.
    Bad = 6,
}

/// The text about exit codes under `--help`.
pub(crate) const HELP: &str = "\
Exit codes:
  0  success
  1  any other failure
  2  wrong arguments
  3  cannot reach the server, or cannot listen on the address
  4  lost the connection to the server
  5  the address asks for UCX, which does not work here
  6  the command ran, but calls failed or a check found errors";

/// What to do if an address asks for UCX, which does not work.
pub(crate) const NO_UCX: &str =
    "ucrpc doctor says what is wrong; auto:// falls back to TCP if both sides use it, and UCRPC_REQUIRE is unset";

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    text: String,
    /// What to do about it.
    hint: Option<String>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into(), hint: None }
    }

    /// The command line is wrong in a way that clap does not notice.
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::new(Exit::Usage, text)
    }

    /// Says what to do about it.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Says first what was being done.
    pub(crate) fn while_doing(mut self, doing: impl fmt::Display) -> Self {
        self.text = format!("{doing}: {}", self.text);
        self
    }

    /// Prints the message to stderr and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        if self.text.is_empty() {
            return ExitCode::SUCCESS;
        }
        // The text may come from a server.
        let lines: Vec<String> = self.text.lines().map(out::visible).collect();
        eprintln!("ucrpc: {}", lines.join("\n"));
        if let Some(hint) = &self.hint {
            eprintln!("  hint: {hint}");
        }
        ExitCode::from(self.exit as u8)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let (exit, hint) = match error.kind() {
            ErrorKind::Refused => (Exit::Unreachable, Some("check that the server runs, and the port")),
            ErrorKind::Unreachable => (Exit::Unreachable, Some("check the host name and the route")),
            ErrorKind::TimedOut => (Exit::Unreachable, Some("a firewall may drop the packets")),
            ErrorKind::Reset | ErrorKind::PeerClosed => (Exit::Lost, None),
            ErrorKind::NoUcx => (Exit::NoUcx, Some(NO_UCX)),
            ErrorKind::Invalid => (Exit::Usage, None),
            _ => (Exit::Failed, None),
        };
        Self { hint: hint.map(str::to_owned), ..Self::new(exit, error.to_string()) }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let exit = match status.code() {
            Code::EHOSTDOWN
            | Code::EHOSTUNREACH
            | Code::ENETUNREACH
            | Code::ECONNREFUSED
            | Code::ETIMEDOUT
            | Code::ENOENT => Exit::Unreachable,
            Code::EFAILEDSOCKET | Code::ECLOSE | Code::EEOF | Code::ECONNRESET | Code::ECONNABORTED => Exit::Lost,
            Code::ERDMA => Exit::NoUcx,
            _ => Exit::Failed,
        };
        Self::new(exit, status.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A reader that stops early, such as `head`, is not a failure.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::Failed, ""),
            _ => Self::new(Exit::Failed, error.to_string()),
        }
    }
}
