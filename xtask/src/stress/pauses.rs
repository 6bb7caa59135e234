//! Builds `pauses.c`, preloads it into a test program, and reads its log.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    output::output,
    sites::{Sites, find_sites},
};
use crate::workspace::root;

/// The size of a `struct record`, and how many of them a log takes.
const RECORD: usize = 32;
const MAX_RECORDS: usize = 1 << 14;

/// All that is needed to pause one program.
pub(super) struct Pauses {
    program: PathBuf,
    folder: PathBuf,
    sites: Sites,
}

impl Pauses {
    /// Keeps its files in `folder`.
    pub(super) fn prepare(program: &Path, folder: &Path) -> io::Result<Self> {
        let mut compiler = Command::new(std::env::var_os("CC").unwrap_or("cc".into()));
        compiler.args("-std=gnu11 -D_GNU_SOURCE -O2 -Wall -shared -fPIC -Wl,-z,now".split(' '));
        compiler.arg(root().join("xtask/src/stress/pauses.c")).args(["-lm", "-ldl", "-o"]);
        output(compiler.arg(folder.join("libpauses.so")))?;

        let sites = find_sites(program)?;
        fs::write(folder.join("sites"), sites.keys().flat_map(|address| address.to_le_bytes()).collect::<Vec<_>>())?;
        Ok(Self { program: program.canonicalize()?, folder: folder.to_owned(), sites })
    }

    /// Makes each copy of the program that `command` starts pause, and note that in `log`.
    pub(super) fn attach(&self, command: &mut Command, seed: u64, log: &Path) -> io::Result<()> {
        fs::File::create(log)?.set_len((RECORD * MAX_RECORDS) as u64)?;

        let mut preload = std::env::var_os("LD_PRELOAD").unwrap_or_default();
        preload.push(" ");
        preload.push(self.folder.join("libpauses.so"));
        command.env("LD_PRELOAD", preload).env("PAUSES_PROGRAM", &self.program);
        command.env("PAUSES_SITES", self.folder.join("sites")).env("PAUSES_LOG", log);
        command.env("PAUSES_SEED", seed.to_string());
        Ok(())
    }

    /// A line for each pause.
    pub(super) fn read(&self, log: &Path) -> io::Result<Vec<String>> {
        let describe = |record: &[u8; RECORD]| {
            let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| record[at + byte]));
            let (process, site) = (word(0), self.sites.get(&word(4).into())?);
            let [at, length] = [word(8), word(12)].map(|micros| f64::from(micros) / 1000.0);
            let thread = String::from_utf8_lossy(&record[16..]).replace('\0', " ");
            Some(format!("{process} {thread} at {at:7.1} ms for {length:5.1} ms in {site}"))
        };
        let log = fs::read(log)?;
        Ok(log.as_chunks().0.iter().take_while(|record| record[..4] != [0; 4]).filter_map(describe).collect())
    }
}

#[cfg(target_arch = "x86_64")]
#[cfg(test)]
mod tests {
    use super::*;

    /// Two threads add to a counter, 5 ms apart. An update is lost only if the first is paused between its load and its store.
    const RACY: &str = "
        use std::{sync::atomic::{AtomicU32, Ordering::SeqCst}, thread, time::Duration};
        static COUNT: AtomicU32 = AtomicU32::new(0);
        fn add() { COUNT.store(COUNT.load(SeqCst) + 1, SeqCst) }
        fn main() {
            let first = thread::spawn(add);
            thread::sleep(Duration::from_millis(5));
            add();
            first.join().unwrap();
            assert_eq!(COUNT.load(SeqCst), 2);
        }";

    #[test]
    fn a_pause_exposes_a_race_and_the_log_names_its_place() {
        let folder = std::env::temp_dir().join(format!("ucrpc-pauses-{}", std::process::id()));
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("racy.rs"), RACY).unwrap();
        output(Command::new("rustc").arg(folder.join("racy.rs")).arg("--out-dir").arg(&folder)).unwrap();

        let (program, log) = (folder.join("racy"), folder.join("log"));
        let pauses = Pauses::prepare(&program, &folder).unwrap();
        let failure = (1..1000).find_map(|seed| {
            let mut command = Command::new(&program);
            pauses.attach(&mut command, seed, &log).unwrap();
            let error = output(&mut command).err()?;
            pauses.read(&log).unwrap().concat().contains("in racy::add").then_some(error)
        });

        fs::remove_dir_all(folder).unwrap();
        assert!(failure.expect("no seed finds the race").to_string().contains("left: 1"));
    }
}
