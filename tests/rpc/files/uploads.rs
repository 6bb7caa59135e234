//! Stops an upload at each of its system calls. Its path must have the old file or the whole new one, and no other file may stay.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_util::future::{self, Either};
use rustix::process::{Signal, getpid, kill_process};
use testkit::{
    block_on::block_on,
    calls::{bytes_of, request},
    child::Peer,
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    scale::scaled,
    wait::{eventually, holds},
};
use tokio::sync::oneshot;
use ucrpc::transport::__private::os::IS_LINUX;
use ucrpc::{Bytes, CallContext, FileTarget, GrpcCode, Server, Status, Streaming};

use super::system::{self, Step};
use crate::bed::Bed;

const NAME: &str = "checkpoint";

struct Store {
    path: PathBuf,
    running: Arc<AtomicUsize>,
}

impl Echo for Store {
    /// If the first message has a payload, a thread stores the file, which the end of the call does not stop.
    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        self.running.fetch_add(1, SeqCst);
        let _running = std::mem::DropGuard::new(&self.running, |running| _ = running.fetch_sub(1, SeqCst));
        let is_detached = !all.next().await.ok_or(Status::invalid_argument("no message"))??.payload.is_empty();
        let saving = all.save_to(FileTarget::replace(&self.path).await?);
        if is_detached {
            let (done, result) = oneshot::channel();
            std::thread::spawn(move || done.send(block_on(saving)));
            result.await.unwrap()?;
        } else {
            saving.await?;
        }
        Ok(EchoResponse::default())
    }
}

/// What a seed decides.
#[derive(Debug, Clone)]
struct Round {
    seed: usize,
    has_old: bool,
    is_detached: bool,
    needs_names: bool,
    blocks: usize,
}

fn rounds() -> impl Iterator<Item = Round> {
    // The first three seeds have each value of each choice.
    (0..scaled(3, 24)).map(|seed| {
        let choices = if seed < 3 { [0b001, 0b111, 0b010][seed] } else { bytes_of(seed, 1)[0] };
        let [has_old, is_detached, needs_names] = [1, 2, 4].map(|bit| choices & bit != 0);
        Round { seed, has_old, is_detached, needs_names, blocks: 1 + usize::from(bytes_of(seed, 2)[1] % 2) }
    })
}

impl Round {
    fn old(&self) -> Option<Vec<u8>> {
        self.has_old.then(|| b"the old file".to_vec())
    }

    fn block(&self, version: usize) -> Bytes {
        bytes_of(self.seed + version, 70_000 + version)
    }

    fn content(&self, version: usize) -> Option<Vec<u8>> {
        Some(self.block(version).repeat(self.blocks))
    }

    fn messages(&self, version: usize) -> Streaming<EchoRequest> {
        let first = (request(if self.is_detached { "detach" } else { "" }.into()), Bytes::new());
        let blocks = std::iter::repeat_n((EchoRequest::default(), self.block(version)), self.blocks);
        Streaming::iter([first].into_iter().chain(blocks).map(Ok)).attach()
    }
}

struct Scene {
    folder: PathBuf,
    client: EchoClient,
    running: Arc<AtomicUsize>,
    _server: Server,
}

impl Scene {
    fn new(bed: &Bed, folder: &Path) -> Self {
        let running = Arc::<AtomicUsize>::default();
        let store = Store { path: folder.join(NAME), running: running.clone() };
        let server = bed.serve(Server::builder().service(EchoServer::new(store)));
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        Self { folder: folder.canonicalize().unwrap(), client, running, _server: server }
    }

    fn stored(&self) -> Option<Vec<u8>> {
        fs::read(self.folder.join(NAME)).ok()
    }

    fn reset(&self, round: &Round) {
        system::NEEDS_NAMES.store(round.needs_names, SeqCst);
        _ = fs::remove_file(self.folder.join(NAME));
        round.old().into_iter().for_each(|old| fs::write(self.folder.join(NAME), old).unwrap());
    }

    /// Waits until no file of the folder is open, and no other file is there.
    fn settle(&self) {
        eventually("only the path is left", || {
            let open = entries("/proc/self/fd".as_ref()).flat_map(fs::read_link);
            let mut left: Vec<_> = open.filter(|path| path.starts_with(&self.folder)).collect();
            left.extend(entries(&self.folder).filter(|path| !path.ends_with(NAME)));
            holds(left.is_empty(), || left)
        });
    }

    /// Makes the next upload call `stop` before the step with this index.
    fn stop_at(&self, index: usize, stop: impl Fn() -> Option<i32> + Send + Sync + 'static) {
        let next = AtomicUsize::new(0);
        system::watch(&self.folder, move |_, _| (next.fetch_add(1, SeqCst) == index).then(&stop).flatten());
    }

    /// Runs an upload, and checks before each step and after its success what a power cut could leave. Returns its steps, and the
    /// index of the one that changes the path.
    fn steps(&self, round: &Round) -> (Vec<Step>, usize) {
        self.reset(round);
        let path = self.folder.join(NAME);
        let synced = inode(&path).zip(round.old()).into_iter().collect();
        let disk = Arc::new(Mutex::new(Platter { name: inode(&path), synced, path, ..Platter::default() }));
        let watched = disk.clone();
        system::watch(&self.folder, move |step, file| {
            watched.lock().unwrap().before(step, file);
            None
        });
        self.client.join(round.messages(1)).blocking().unwrap();
        self.settle();

        let disk = disk.lock().unwrap();
        let allowed = [round.old(), round.content(1)];
        assert!(disk.possible.iter().all(|it| allowed.contains(it)), "{round:?}: a power cut could tear the file");
        assert!(disk.after_cut().iter().all(|it| *it == allowed[1]), "{round:?}: a power cut could undo a success");
        let renames = disk.steps.iter().rposition(|step| matches!(step, Step::Link | Step::Rename)).unwrap();
        assert!(disk.steps[..renames].contains(&Step::Close), "{:?}", disk.steps);
        (disk.steps.clone(), renames)
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).unwrap().flatten().map(|entry| entry.path())
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|it| it.ino())
}

/// A disk on which only synced data survives a power cut. A name that has not been synced may or may not.
#[derive(Default)]
struct Platter {
    path: PathBuf,
    /// The inode to which the synced folder leads.
    name: Option<u64>,
    synced: HashMap<u64, Vec<u8>>,
    steps: Vec<Step>,
    /// What a power cut before any of the steps could have left.
    possible: Vec<Option<Vec<u8>>>,
}

impl Platter {
    fn after_cut(&self) -> [Option<Vec<u8>>; 2] {
        [self.name, inode(&self.path)].map(|name| Some(self.synced.get(&name?).cloned().unwrap_or_default()))
    }

    fn before(&mut self, step: Step, file: &Path) {
        self.possible.extend(self.after_cut());
        self.steps.push(step);
        match step {
            Step::Sync => _ = self.synced.insert(inode(file).unwrap(), fs::read(file).unwrap()),
            Step::SyncFolder => self.name = inode(&self.path),
            _ => {}
        }
    }
}

pub fn an_upload_survives_a_failed_call_and_a_power_cut_at_every_step(bed: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    let scene = Scene::new(bed, folder.path());
    for round in rounds() {
        let (steps, renames) = scene.steps(&round);
        let last_sync = steps.iter().position(|step| *step == Step::SyncFolder).unwrap();
        for index in 0..=last_sync {
            scene.reset(&round);
            scene.stop_at(index, || Some(libc::EDQUOT));
            let result = scene.client.join(round.messages(1)).blocking();
            scene.settle();
            let at = format!("{round:?}, step {index} of {steps:?}");
            assert_eq!(result.map(drop).map_err(|status| status.kind()), Err(GrpcCode::ResourceExhausted), "{at}");
            assert!(scene.stored() == if index <= renames { round.old() } else { round.content(1) }, "{at}");
        }
    }
}

pub fn an_upload_that_is_given_up_at_any_step_never_undoes_its_retry(bed: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    let scene = Scene::new(bed, folder.path());
    for round in rounds() {
        let (steps, renames) = scene.steps(&round);
        for (index, step) in steps[..=renames + 1].iter().enumerate() {
            scene.reset(&round);
            let ((stopped, has_stopped), (resume, resumed)) = (oneshot::channel(), mpsc::channel::<()>());
            let pause = Mutex::new(Some((stopped, resumed)));
            scene.stop_at(index, move || {
                let (stopped, resumed) = pause.lock().unwrap().take()?;
                _ = stopped.send(());
                resumed.recv().ok().and(None)
            });

            let first = scene.client.join(round.messages(1));
            if (round.seed + index).is_multiple_of(3) {
                first.timeout(Duration::from_millis(100)).blocking().unwrap_err();
            } else {
                let first = Box::pin(first.into_future());
                assert!(matches!(block_on(future::select(first, has_stopped)), Either::Right(_)));
            }
            eventually("the server ends the call", || scene.running.load(SeqCst) == 0);

            // The retry waits for a rename that has begun, and for nothing else.
            let (closes, has_closed) = mpsc::channel();
            system::watch(&scene.folder, move |step, _| (step == Step::Close).then(|| closes.send(())).and(None));
            std::thread::scope(|scope| {
                let retry = scope.spawn(|| scene.client.join(round.messages(2)).blocking().unwrap());
                has_closed.recv().unwrap();
                if !matches!(step, Step::Link | Step::Rename) {
                    retry.join().unwrap();
                }
                drop(resume);
            });
            scene.settle();
            assert!(scene.stored() == round.content(2), "{round:?}, step {index} of {steps:?}");
        }
    }
}

pub fn a_process_that_is_killed_at_any_step_leaves_a_whole_file(bed: &Bed) {
    const CASE: &str = "a_process_that_is_killed_at_any_step_leaves_a_whole_file";
    if let Ok(order) = std::env::var("KILLED_UPLOAD") {
        let [seed, index, folder] = order.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{order}") };
        let (scene, round) = (Scene::new(bed, folder.as_ref()), rounds().nth(seed.parse().unwrap()).unwrap());
        scene.reset(&round);
        scene.stop_at(index.parse().unwrap(), || kill_process(getpid(), Signal::KILL).ok().and(None));
        panic!("the process has survived: {:?}", scene.client.join(round.messages(1)).blocking().map(drop));
    }

    // The kernel does the same whatever has carried the bytes, so the slow transports get only the first round.
    let count = if ["tcp", "shm"].contains(&bed.backend.name) { usize::MAX } else { scaled(1, usize::MAX) };
    let root = tempfile::tempdir_in(if IS_LINUX { "/dev/shm".into() } else { std::env::temp_dir() }).unwrap();
    for round in rounds().take(count) {
        let (steps, renames) = Scene::new(bed, root.path()).steps(&round);
        for (index, step) in steps[..=renames + 1].iter().enumerate() {
            // A process cleans a folder only once, so each kill has its own. tmpfs does not use their inodes again.
            let folder = root.path().with_extension(format!("{}-{index}", round.seed));
            fs::create_dir(&folder).unwrap();
            let _removed = std::mem::DropGuard::new(&folder, |folder| _ = fs::remove_dir_all(folder));
            let order = format!("{} {index} {}", round.seed, folder.display());
            let end = Peer::start_with(bed.backend.name, CASE, &[("KILLED_UPLOAD", &order)]).wait();
            assert_eq!(end.signal(), Some(libc::SIGKILL));

            let (scene, at) = (Scene::new(bed, &folder), format!("{round:?}, step {index} of {steps:?}"));
            assert!(scene.stored() == if index <= renames { round.old() } else { round.content(1) }, "{at}");
            let hidden: Vec<_> = entries(&folder).filter(|path| !path.ends_with(NAME)).collect();
            let has_name = index <= renames && (round.needs_names || !IS_LINUX || *step == Step::Rename);
            assert_eq!(hidden.len(), usize::from(has_name), "{at}");

            // The next process removes a hidden file. Unless it knows that the disk is local, the file must be old.
            for file in hidden.iter().filter(|_| !IS_LINUX) {
                fs::File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            }
            scene.client.join(round.messages(2)).blocking().unwrap();
            scene.settle();
            assert!(scene.stored() == round.content(2), "{at}");
        }
    }
}
