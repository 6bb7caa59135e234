//! A peer process as the test sees it.

use std::{
    collections::VecDeque,
    fmt::Write as _,
    io::{BufRead, BufReader, Write},
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{ChildStdin, Command, Stdio},
    sync::{
        Arc, LazyLock, Mutex,
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    time::{Duration, Instant},
};

use rustix::process::Signal;
use testkit::{process::Process, wait::Wait};
use ucrpc::transport::ClusterKey;

use crate::far;

/// The variable that makes the test binary a peer.
pub(crate) const ROLE: &str = "UCRPC_TEST_PEER";

/// The cluster key of all peers.
pub(crate) const KEY: ClusterKey = ClusterKey::new([7; 32]);

/// Takes another key (`other`) or our defaults for what `auto://` uses (`default`) instead of what suits most tests.
pub(crate) const TRUST: &str = "UCRPC_TEST_TRUST";

/// Lets a peer use shared memory for `auto://`. Without it, the other ways are tested.
pub(crate) const SHARED_MEMORY: &str = "UCRPC_TEST_SHARED_MEMORY";

/// The program that a peer runs instead of this one. It takes the same commands.
pub(crate) const PROGRAM: &str = "UCRPC_TEST_PROGRAM";

/// The number of the user that a peer runs as. It takes effect for the threads of the peer, which root starts.
pub(crate) const USER: &str = "UCRPC_TEST_USER";

/// The number of the user that a peer becomes after it has begun to listen: its dispatcher already runs as that user.
pub(crate) const LATER_USER: &str = "UCRPC_TEST_LATER_USER";

/// How long anything may take that should be quick, on a machine that is busy.
pub(crate) static SOON: LazyLock<Duration> =
    LazyLock::new(|| Duration::from_secs(if std::env::var_os("UCRPC_TEST_RDMA").is_some() { 90 } else { 20 }));

/// Waits up to [`SOON`], with pauses that suit a question to a peer.
pub(crate) fn soon() -> Wait {
    Wait::up_to(*SOON).every(Duration::from_millis(20))
}

/// Environment of a peer.
pub(crate) type Env<'a> = &'a [(&'a str, &'a str)];

/// The variable that says how far the test's clock is ahead of this machine's, in microseconds.
pub(crate) const CLOCK: &str = "UCRPC_TEST_CLOCK";

/// Microseconds of the clock that all processes of a test share.
pub(crate) fn now_us() -> u64 {
    static AHEAD: LazyLock<i64> =
        LazyLock::new(|| std::env::var(CLOCK).map_or(0, |text| text.parse().expect("a number of microseconds")));
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let now = now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1000;
    now.wrapping_add_signed(*AHEAD)
}

/// What a peer said: a name and fields.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) name: String,
    fields: Vec<(String, String)>,
}

impl Line {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix('@')?.split('\t');
        let name = parts.next()?.to_owned();
        let field = |part: &str| part.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        Some(Self { name, fields: parts.filter_map(field).collect() })
    }

    /// A field, which must be there.
    #[track_caller]
    pub(crate) fn get(&self, field: &str) -> &str {
        let found = self.fields.iter().find(|(name, _)| name == field);
        &found.unwrap_or_else(|| panic!("no field {field} in {self:?}")).1
    }

    /// A field that is a number.
    #[track_caller]
    pub(crate) fn number(&self, field: &str) -> u64 {
        self.get(field).parse().unwrap_or_else(|_| panic!("field {field} of {self:?} is not a number"))
    }
}

/// A running peer. Dropping it kills it.
pub(crate) struct Peer {
    name: &'static str,
    child: Process,
    stdin: Option<ChildStdin>,
    lines: Receiver<Line>,
    unread: VecDeque<Line>,
    log: Arc<Mutex<String>>,
}

impl Peer {
    /// Starts one.
    pub(crate) fn start(name: &'static str, env: Env<'_>) -> Self {
        Self::start_in(None, name, env)
    }

    /// Starts one in a network namespace.
    pub(crate) fn start_in(namespace: Option<&str>, name: &'static str, env: Env<'_>) -> Self {
        // `ip` replaces itself by the program, so that the process id is the peer's.
        let by: Vec<&str> = namespace.map_or(Vec::new(), |namespace| vec!["ip", "netns", "exec", namespace]);
        Self::start_by(&by, name, env)
    }

    /// Starts one on the other guest.
    pub(crate) fn start_far(name: &'static str, env: Env<'_>) -> Self {
        let by = far::by();
        Self::start_by(&by.iter().map(String::as_str).collect::<Vec<_>>(), name, env)
    }

    /// Starts one by another program, whose last argument is the peer's.
    pub(crate) fn start_by(by: &[&str], name: &'static str, env: Env<'_>) -> Self {
        let other = env.iter().find(|(key, _)| *key == PROGRAM).map(|(_, path)| PathBuf::from(path));
        // A release's program can take this one's place in any test, to show what the test finds there.
        let other = other.or_else(|| std::env::var_os(PROGRAM).map(PathBuf::from));
        let me = other.unwrap_or_else(|| std::env::current_exe().expect("own path"));
        let mut command = match by.split_first() {
            Some((program, arguments)) => {
                let mut command = Command::new(program);
                command.args(arguments).arg(me);
                command
            }
            None => Command::new(me),
        };
        for (key, _) in std::env::vars().filter(|(key, _)| far::is_setting(key) && key != "UCRPC_UCX_LIBRARY") {
            command.env_remove(key);
        }
        // Some handlers panic. On a busy machine, a backtrace would hold up their dispatcher for seconds.
        command.env_remove("RUST_BACKTRACE");
        command.env(ROLE, name).envs(env.iter().copied());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = Process::spawn(&mut command);
        let log = Arc::new(Mutex::new(String::new()));
        let (tell, lines) = channel();
        let (stdout, stderr) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
        let note = log.clone();
        std::thread::spawn(move || {
            for text in BufReader::new(stdout).lines().map_while(Result::ok) {
                let _ = writeln!(note.lock().unwrap_or_else(|e| e.into_inner()), "  {text}");
                if let Some(line) = Line::parse(&text) {
                    let _ = tell.send(line);
                }
            }
        });
        let note = log.clone();
        std::thread::spawn(move || {
            for text in BufReader::new(stderr).lines().map_while(Result::ok) {
                let _ = writeln!(note.lock().unwrap_or_else(|e| e.into_inner()), "  (err) {text}");
            }
        });
        let stdin = child.stdin.take();
        let mut peer = Self { name, child, stdin, lines, unread: VecDeque::new(), log };
        peer.expect("up");
        peer
    }

    /// Gives a command.
    pub(crate) fn say(&mut self, command: &str) {
        let _ = writeln!(self.log.lock().unwrap_or_else(|e| e.into_inner()), "> {command}");
        let stdin = self.stdin.as_mut().expect("open");
        if let Err(error) = writeln!(stdin, "{command}") {
            self.fail(&format!("does not take {command:?}: {error}"));
        }
    }

    /// Waits for what it says next under `name`; what it says meanwhile is kept.
    pub(crate) fn expect(&mut self, name: &str) -> Line {
        self.expect_within(name, *SOON)
    }

    /// As [`Peer::expect`], with another deadline.
    pub(crate) fn expect_within(&mut self, name: &str, within: Duration) -> Line {
        self.expect_where(name, within, |line| line.name == name)
    }

    /// As [`Peer::expect`], for the connection `id`.
    pub(crate) fn expect_of(&mut self, name: &str, id: &str) -> Line {
        self.expect_where(name, *SOON, |line| line.name == name && line.get("id") == id)
    }

    /// As [`Peer::expect`], for whatever of several comes first.
    pub(crate) fn expect_any(&mut self, names: &[&str]) -> Line {
        self.expect_where(&names.join(" or "), *SOON, |line| names.contains(&line.name.as_str()))
    }

    fn expect_where(&mut self, name: &str, within: Duration, is_it: impl Fn(&Line) -> bool) -> Line {
        if let Some(at) = self.unread.iter().position(&is_it) {
            return self.unread.remove(at).expect("found");
        }
        let deadline = Instant::now() + within;
        loop {
            match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if is_it(&line) => return line,
                Ok(line) => self.unread.push_back(line),
                Err(RecvTimeoutError::Timeout) => self.fail(&format!("did not say {name:?} within {within:?}")),
                Err(RecvTimeoutError::Disconnected) => {
                    let status = self.child.wait();
                    self.fail(&format!("ended ({status:?}) before it said {name:?}"))
                }
            }
        }
    }

    /// As [`Peer::expect_of`], but it may also die: then all that it said.
    pub(crate) fn expect_of_or_death(&mut self, name: &str, id: &str) -> Result<Line, String> {
        let deadline = Instant::now() + *SOON;
        loop {
            let found = self.unread.iter().position(|line| line.name == name && line.get("id") == id);
            if let Some(at) = found {
                return Ok(self.unread.remove(at).expect("found"));
            }
            match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => self.unread.push_back(line),
                Err(RecvTimeoutError::Timeout) => self.fail(&format!("neither said {name:?} nor died")),
                Err(RecvTimeoutError::Disconnected) => {
                    let status = self.child.wait();
                    return Err(format!("{status:?}: {}", self.final_log()));
                }
            }
        }
    }

    /// Gives a command and waits for its answer.
    pub(crate) fn ask(&mut self, command: &str, answer: &str) -> Line {
        self.say(command);
        self.expect(answer)
    }

    /// Whether it has said something under `name` that nobody has read.
    pub(crate) fn has_said(&mut self, name: &str) -> bool {
        self.unread.extend(self.lines.try_iter());
        self.unread.iter().any(|line| line.name == name)
    }

    /// All that it said so far.
    pub(crate) fn log(&self) -> String {
        self.log.lock().unwrap_or_else(|e| e.into_inner()).clone()
    }

    /// The log, with the last words of a peer that has ended.
    fn final_log(&mut self) -> String {
        if self.child.try_wait().expect("a child").is_some() {
            // The threads that read its output end with its pipes.
            soon().blocking("the output of a peer ends", || Arc::strong_count(&self.log) == 1);
        }
        self.log()
    }

    /// Waits for the end of a peer that has failed. Returns its log if it has aborted, as UCX does at an assertion.
    pub(crate) fn log_of_abort(&mut self) -> Option<String> {
        let status = self.child.wait_up_to(*SOON);
        (status.signal() == Some(Signal::ABORT.as_raw())).then(|| self.final_log())
    }

    #[track_caller]
    fn fail(&mut self, text: &str) -> ! {
        let log = self.final_log();
        let assertion = log.lines().find(|line| line.contains("Assertion")).unwrap_or_default();
        // What it said follows when it is dropped.
        panic!("{} {text} {assertion}", self.name)
    }

    /// Its process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// `kill -9`. It stays a zombie until it is dropped, as under a parent that does not wait.
    pub(crate) fn kill(&self) -> u64 {
        let at = now_us();
        self.child.signal(Signal::KILL);
        at
    }

    /// SIGSTOP; returns when every thread stands still.
    pub(crate) fn stop(&self) -> u64 {
        let at = now_us();
        self.child.pause();
        at
    }

    /// SIGCONT.
    pub(crate) fn go_on(&self) -> u64 {
        let at = now_us();
        self.child.resume();
        at
    }

    /// Listens; the address with its port.
    pub(crate) fn listen(&mut self, rest: &str) -> String {
        self.ask(&format!("listen {rest}"), "listening").get("addr").to_owned()
    }

    /// Connects; the id of the connection. It must work.
    pub(crate) fn connect(&mut self, rest: &str) -> Line {
        let line = self.ask(&format!("connect {rest}"), "connected");
        if line.get("ok") != "true" {
            self.fail(&format!("cannot connect: {line:?}"));
        }
        line
    }

    /// All connections gone, all counters at zero, no lost wake-up.
    pub(crate) fn check_balance(&mut self) {
        self.check_balance_within(15_000);
    }

    /// As [`Peer::check_balance`], with another deadline in milliseconds.
    pub(crate) fn check_balance_within(&mut self, ms: u64) {
        let line = self.ask(&format!("balance within_ms={ms}"), "balance");
        if line.get("ok") != "true" {
            self.fail(&format!("does not come to rest: {}", line.get("left")));
        }
    }

    /// A counter of its dispatcher.
    pub(crate) fn stat(&mut self, name: &str) -> u64 {
        self.ask("stats", "stats").number(name)
    }

    /// Lets it end by itself, which it must do well.
    pub(crate) fn quit(mut self) {
        self.quit_excusing(None);
    }

    /// The same, but it may fail with this text in its log.
    pub(crate) fn quit_excusing(&mut self, excuse: Option<&str>) {
        self.say("quit");
        let status = self.child.wait_up_to(*SOON);
        if !status.success() && !excuse.is_some_and(|text| self.final_log().contains(text)) {
            self.fail(&format!("ended badly: {status}"));
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{} was asked and said:\n{}", self.name, self.log());
        }
    }
}
