//! The example `files` next to `cp` and to a handler with `pread`, the cost of a sync, and the example under 32 clients of which one may be
//! paused. `docs/dataloader.md` has the figures.
//!
//! It needs 8 GiB below `TMPDIR`, and as much free memory, so that the file stays cached.

#[path = "../examples/files.rs"]
mod example;
#[allow(dead_code, reason = "the RPC benchmark has more options")]
mod util;

use std::{
    error::Error,
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant, UNIX_EPOCH},
};

use futures_util::{TryStreamExt, future::try_join_all, stream};
use measure::{Case, Figures, Rounds, Sample, Usage, Worker, memory_kib, this_program};
use rustix::process::{Pid, Signal, kill_process};
use ucrpc::{CallContext, Channel, FileTarget, Server, Status, Streaming};

use crate::{
    example::api::{
        Block, Range,
        files_client::FilesClient,
        files_server::{Files, FilesServer},
    },
    util::Options,
};

const NAME: &str = "data";
const SIZE: u64 = 4 << 30;
const CLIENTS: u64 = 32;
/// What all clients read together.
const IN_ALL: u64 = 20 << 30;
/// How a client reads: as one stream, or with a call for each block.
const WAYS: [&str; 3] = ["streams", "blocks of 1 MiB", "blocks of 8 MiB"];
/// The calls for blocks that a client has in flight.
const IN_FLIGHT: usize = 8;

/// The transports, and the schemes by which a client of `auto://` gets them.
const TRANSPORTS: [(&str, &str); 2] = [("shared memory", "auto"), ("TCP", "tcp")];

type Failure = Box<dyn Error>;

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", ..] => {
            measure::end_with_stdin();
            example::main()
        }
        ["pread", address, folder] => {
            measure::end_with_stdin();
            // The example's server also starts in a runtime, which its dispatchers then enter.
            let runtime = tokio::runtime::Runtime::new()?;
            let _entered = runtime.enter();
            let server = Server::builder().service(FilesServer::new(Pread(folder.into()))).listen(address).start()?;
            println!("listening {}", server.address());
            loop {
                std::thread::park();
            }
        }
        ["get", ..] => example::main(),
        ["read", address, way] => {
            measure::end_with_stdin();
            read_for_ever(address, way)
        }
        _ => compare(&Options::from_args()),
    }
}

fn compare(options: &Options) -> Result<(), Failure> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    println!("median (least to most) of {} alternating rounds", options.rounds);
    compare_cached(options, folder)?;
    compare_syncs(options, folder)?;

    let crowds = TRANSPORTS
        .into_iter()
        .flat_map(|(transport, scheme)| WAYS.map(|way| (format!("crowd, {transport}, {way}"), scheme, way)));
    let crowds: Vec<_> = crowds.filter(|(name, ..)| options.selects(name)).collect();
    if options.selects("copy") || !crowds.is_empty() {
        let (mut file, block) = (File::create(folder.join(NAME))?, testkit::calls::bytes_of(1, 1 << 20));
        (0..SIZE >> 20).try_for_each(|_| file.write_all(&block))?;
        // A file that has just been written would be read twice.
        file.set_modified(UNIX_EPOCH).and_then(|()| file.sync_all())?;
    }
    if options.selects("copy") {
        let sides = Case::new("", 1).with("cp", None);
        let mut case = TRANSPORTS.into_iter().fold(sides, |case, (name, scheme)| case.with(name, Some(scheme)));
        Rounds::new(options.rounds).run([&mut case], |_, _, scheme| copy(folder, *scheme).map_err(|e| e.to_string()));
        for side in &case.sides {
            side.error().map_or(Ok(()), Err)?;
            let (time, ratio) = (spread(&side.sample("s")), spread(&side.ratios(&case.sides[0], "s")));
            println!("copy of 4 GiB, {}: {time} s, {ratio} of cp's time", side.name);
        }
    }
    for (name, scheme, way) in crowds {
        let mut case = Case::new("", 1).with("all read", false).with("one paused", true);
        let measure = |pauses| crowd(folder, scheme, way, pauses).map_err(|error| error.to_string());
        Rounds::new(options.rounds).run([&mut case], |_, _, pauses| measure(*pauses));
        for side in &case.sides {
            side.error().map_or(Ok(()), Err)?;
            let [rate, memory] = ["GB/s", "MiB"].map(|figure| spread(&side.sample(figure)));
            let ratio = spread(&side.ratios(&case.sides[0], "GB/s"));
            println!("{name}, {}: {rate} GB/s, which is {ratio}; the server's peak is {memory} MiB", side.name);
        }
    }
    Ok(())
}

/// The handler that the example's cached reads are compared with. It blocks its dispatcher if a file is not cached.
struct Pread(PathBuf);

impl Files for Pread {
    async fn read(&self, cx: &mut CallContext, range: Range) -> Result<Block, Status> {
        let file = File::open(self.0.join(&range.name))?;
        let end = range.end.map_or_else(|| file.metadata().map(|it| it.len()), Ok)?;
        let mut block = vec![0; (end - range.start) as usize];
        file.read_exact_at(&mut block, range.start)?;
        cx.set_attachment(block);
        Ok(Block {})
    }
}

fn compare_cached(options: &Options, folder: &Path) -> Result<(), Failure> {
    let reads = [(8 << 10, true), (110 << 10, true), (8 << 10, false), (110 << 10, false)];
    for ((transport, scheme), (len, has_end)) in TRANSPORTS.into_iter().flat_map(|it| reads.map(|read| (it, read))) {
        let name = format!("cached, {transport}, {} KiB{}", len >> 10, if has_end { "" } else { " without an end" });
        if !options.selects(&name) {
            continue;
        }
        // Nobody has written to the files of a data set for a long time.
        let mut sample = File::create(folder.join("sample"))?;
        sample.write_all(&testkit::calls::bytes_of(1, len))?;
        sample.set_modified(UNIX_EPOCH).and_then(|()| sample.sync_all())?;
        let mut case = Case::new("", 1).with("pread", "pread").with("the example", "serve");
        let measure =
            |role| cached(role, folder, scheme, has_end.then_some(len as u64)).map_err(|error| error.to_string());
        Rounds::new(options.rounds).run([&mut case], |_, _, role| measure(*role));
        for side in &case.sides {
            side.error().map_or(Ok(()), Err)?;
            let (time, ratio) = (spread(&side.sample("us")), spread(&side.ratios(&case.sides[0], "us")));
            println!("{name}, {}: {time} us of the server's CPU time for a call, {ratio} of pread's", side.name);
        }
    }
    Ok(())
}

/// Measures the server's CPU time for calls that read a whole small file, one after the other.
#[tokio::main]
async fn cached(role: &str, folder: &Path, scheme: &str, end: Option<u64>) -> Result<Figures, Failure> {
    const CALLS: u32 = 5000;
    let (server, address) = start(role, folder, scheme)?;
    let files = connect(&address).await?;
    let read = async |calls| {
        for _ in 0..calls {
            files.read(Range { name: "sample".to_owned(), start: 0, end }).await?;
        }
        Ok::<_, Status>(Usage::of(&server.id().to_string()))
    };
    let before = read(CALLS / 10).await?;
    let used = read(CALLS).await?.since(before);
    Ok([("us".to_owned(), used.cpu.as_secs_f64() * 1e6 / f64::from(CALLS))].into())
}

fn compare_syncs(options: &Options, folder: &Path) -> Result<(), Failure> {
    for (name, len, turns) in [("sync, 4 KiB", 4 << 10, 100), ("sync, 4 GiB", SIZE as usize, 1)] {
        if !options.selects(name) {
            continue;
        }
        let mut case = Case::new("", 1).with("without", false).with("with", true);
        let measure = |syncs| replace(&folder.join("saved"), len, turns, syncs).map_err(|error| error.to_string());
        Rounds::new(options.rounds).run([&mut case], |_, _, syncs| measure(*syncs));
        for side in &case.sides {
            side.error().map_or(Ok(()), Err)?;
            println!("{name}, {}: {} ms", side.name, spread(&side.sample("ms")));
        }
    }
    Ok(())
}

/// Times the saving of a new file from memory.
#[tokio::main]
async fn replace(path: &Path, len: usize, turns: u32, syncs: bool) -> Result<Figures, Failure> {
    let (block, mut time) = (testkit::calls::bytes_of(1, len.min(1 << 20)), Duration::ZERO);
    for _ in 0..turns {
        let blocks = Streaming::iter(std::iter::repeat_n(Ok(((), block.clone())), len / block.len())).attach();
        let started = Instant::now();
        blocks.save_to(FileTarget::replace(path).await?.sync(syncs)).await?;
        time += started.elapsed();
        fs::remove_file(path)?;
    }
    Ok([("ms".to_owned(), time.as_secs_f64() * 1e3 / f64::from(turns))].into())
}

/// Starts the example's server, and returns its address with this scheme.
fn serve(folder: &Path, scheme: &str) -> Result<(Worker, String), Failure> {
    start("serve", folder, scheme)
}

fn start(role: &str, folder: &Path, scheme: &str) -> Result<(Worker, String), Failure> {
    let mut server = Worker::start(this_program(&[role, "auto://127.0.0.1:0"]).arg(folder))?;
    let address = server.line(Duration::ZERO)?.replace("listening auto", scheme);
    Ok((server, address))
}

/// Times a whole process that copies the file: the example's client, or `cp` if there is no scheme.
fn copy(folder: &Path, scheme: Option<&str>) -> Result<Figures, Failure> {
    let (target, server) = (folder.join("copy"), scheme.map(|scheme| serve(folder, scheme)).transpose()?);
    let mut command = match &server {
        Some((_, address)) => this_program(&["get", address, NAME]),
        None => {
            let mut cp = Command::new("cp");
            cp.arg("--reflink=never").arg(folder.join(NAME));
            cp
        }
    };
    let started = Instant::now();
    let output = command.arg(&target).output()?;
    // The example syncs its copy.
    File::open(&target)?.sync_all()?;
    let time = started.elapsed();
    if !output.status.success() || fs::metadata(&target)?.len() != SIZE {
        return Err(format!("the copy has failed: {output:?}").into());
    }
    fs::remove_file(target)?;
    Ok([("s".to_owned(), time.as_secs_f64())].into())
}

async fn connect(address: &str) -> Result<FilesClient, Failure> {
    let channel = Channel::builder(address).timeout(Duration::from_secs(600)).connect().await?;
    channel.connected().await?;
    Ok(FilesClient::new(channel))
}

/// Reads the part of the file that belongs to the client with this number.
async fn read(files: FilesClient, way: &str, client: u64) -> Result<(), Status> {
    let len = IN_ALL / CLIENTS;
    let start = client * ((SIZE - len) / CLIENTS);
    let range = |start, len| Range { name: NAME.to_owned(), start, end: Some(start + len) };
    let Some(block) = way.split(' ').find_map(|word| Some(word.parse::<u64>().ok()? << 20)) else {
        return files.download(range(start, len)).await?.with_attachments().try_for_each(async |_| Ok(())).await;
    };
    let starts = stream::iter((start..start + len).step_by(block as usize).map(Ok));
    starts.try_for_each_concurrent(IN_FLIGHT, async |start| files.read(range(start, block)).await.map(drop)).await
}

/// The client that may be paused. It has a process of its own.
#[tokio::main]
async fn read_for_ever(address: &str, way: &str) -> Result<(), Failure> {
    let files = connect(address).await?;
    loop {
        read(files.clone(), way, 0).await?;
        println!("reading");
    }
}

/// Measures the rate of the other clients, and the server's memory.
#[tokio::main]
async fn crowd(folder: &Path, scheme: &str, way: &'static str, pauses: bool) -> Result<Figures, Failure> {
    let (server, address) = serve(folder, scheme)?;
    let clients = try_join_all((1..CLIENTS).map(|_| connect(&address))).await?;
    let mut first = Worker::start(&mut this_program(&["read", &address, way]))?;
    first.line(Duration::ZERO)?;
    let signal = |signal| kill_process(Pid::from_raw(first.id().cast_signed()).expect("a child"), signal);
    if pauses {
        // By then it is in the middle of its next pass.
        tokio::time::sleep(Duration::from_millis(20)).await;
        signal(Signal::STOP)?;
    }

    let started = Instant::now();
    let readers = (1..).zip(clients).map(|(number, files)| tokio::spawn(read(files, way, number)));
    let results = try_join_all(readers).await;
    let rate = (IN_ALL - IN_ALL / CLIENTS) as f64 / started.elapsed().as_secs_f64() / 1e9;
    signal(Signal::CONT)?;
    results?.into_iter().collect::<Result<(), _>>()?;
    let peak = memory_kib(&server.id().to_string(), "status", "VmHWM:").ok_or("the server has ended")?;
    Ok([("GB/s".to_owned(), rate), ("MiB".to_owned(), peak as f64 / 1024.0)].into())
}

fn spread(sample: &Sample) -> String {
    let (median, (least, most)) = sample.median().zip(sample.range()).expect("a round has a figure");
    format!("{median:.2} ({least:.2} to {most:.2})")
}
