//! Child processes that answer lines with lines.

use std::{
    io::{BufRead, BufReader, Read, Write},
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

/// How long a child may take on top of the time that it was given: to connect, to warm up, to print.
const PATIENCE: Duration = Duration::from_secs(15);
/// How many lines of a child are kept until they are read. After that the child has to wait.
const UNREAD_LINES: usize = 1024;

/// This program again, with other arguments.
pub fn this_program(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap_or_default());
    command.args(args);
    command
}

/// Ends this process when its standard input ends. A child calls this so that it does not outlive its parent.
pub fn end_with_stdin() {
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
}

/// A child process. Dropping this closes its standard input and waits a second before it kills the child.
pub struct Worker {
    child: Child,
    stdin: Option<ChildStdin>,
    lines: Receiver<String>,
    /// Receives the last line on stderr when that is closed.
    last_words: Receiver<String>,
}

impl Worker {
    /// Starts a process and reads both of its outputs.
    ///
    /// # Errors
    ///
    /// If it cannot be started.
    pub fn start(command: &mut Command) -> Result<Self, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child =
            command.spawn().map_err(|e| format!("cannot start {}: {e}", command.get_program().to_string_lossy()))?;
        let (tell, lines) = sync_channel(UNREAD_LINES);
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (say, last_words) = channel();
        std::thread::spawn(move || {
            for line in stdout.into_iter().flat_map(|out| BufReader::new(out).lines()).map_while(Result::ok) {
                if tell.send(line).is_err() {
                    break;
                }
            }
        });
        std::thread::spawn(move || {
            let lines = stderr.into_iter().flat_map(|err| BufReader::new(err).lines()).map_while(Result::ok);
            // Hints are for those who run the child's command themselves.
            let last = lines.filter(|line| !line.starts_with("  hint:") && !line.starts_with("note:")).last();
            let _ = say.send(last.unwrap_or_default());
        });
        let stdin = child.stdin.take();
        Ok(Self { child, stdin, lines, last_words })
    }

    /// The number of the process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line of a child that needs `time` for it.
    ///
    /// # Errors
    ///
    /// If the child ends or takes much longer; the text has its last line on stderr.
    pub fn line(&mut self, time: Duration) -> Result<String, String> {
        let limit = time + PATIENCE;
        match self.lines.recv_timeout(limit) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => Err(format!("no answer within {limit:?}")),
            Err(RecvTimeoutError::Disconnected) => {
                let status = self.child.wait().map(|status| status.to_string()).unwrap_or_default();
                let words = self.last_words.recv_timeout(PATIENCE).unwrap_or_default();
                let words = words.trim_start_matches("ucrpc: ");
                Err(if words.is_empty() { format!("the process ended with {status}") } else { words.to_owned() })
            }
        }
    }

    /// As [`Self::line`], for a line of JSON.
    ///
    /// # Errors
    ///
    /// As [`Self::line`], and if the line is something else.
    pub fn answer<T: DeserializeOwned>(&mut self, time: Duration) -> Result<T, String> {
        let line = self.line(time)?;
        serde_json::from_str(&line).map_err(|e| format!("the process answered {line:?}: {e}"))
    }

    /// Sends a question as a line of JSON and waits for the answer, which takes the child `time`.
    ///
    /// # Errors
    ///
    /// As [`Self::answer`].
    pub fn ask<T: DeserializeOwned>(&mut self, question: &impl Serialize, time: Duration) -> Result<T, String> {
        let line = serde_json::to_string(question).map_err(|e| e.to_string())?;
        if let Some(stdin) = &mut self.stdin {
            // If this fails, the child has ended, and its last words say more than the error.
            let _ = writeln!(stdin, "{line}");
        }
        self.answer(time)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stdin = None;
        for _ in 0..500 {
            if let Ok(Some(_)) = self.child.try_wait() {
                return;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_answers_line_by_line_and_its_last_words_explain_its_end() {
        let script = "read line; echo \"$line\"; echo 'ucrpc: out of paper' >&2; echo '  hint: buy some' >&2; exit 3";
        let mut worker = Worker::start(Command::new("sh").args(["-c", script])).expect("sh starts");
        assert_eq!(worker.ask::<Vec<u32>>(&[1, 2], Duration::ZERO), Ok(vec![1, 2]));
        assert_eq!(worker.line(Duration::ZERO), Err("out of paper".to_owned()));
    }
}
