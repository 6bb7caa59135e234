//! Makes a raw image from the files of one replica, without raft. It changes nothing in the node's directory.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use openraft::LogIdOptionExt;

use super::directory::lock;
use super::file::{at, list, sync_directory};
use super::image::{Image, Rest};
use super::log::BATCH_BYTES;
use super::state;
use super::sums::{Coverage, Sums};
use super::wal::{Wal, check_files};
use crate::machine::{Effect, Machine};
use crate::proto::State;
use crate::types::{MAX_IO, damaged};

pub(crate) struct Salvaged {
    /// The entries that were applied after the checkpoint.
    pub(crate) entries: u64,
    /// Why the image may be wrong: the log has lost its end, a transfer is unfinished, or a block is damaged.
    pub(crate) loss: Option<io::Error>,
}

/// The folder and the checkpoint of the volume with this name or id.
fn find(directory: &Path, name: &str) -> io::Result<(PathBuf, State)> {
    let volumes = directory.join("volumes");
    let mut found = Vec::new();
    for id in list(&volumes)?.iter().filter(|id| u64::from_str_radix(id, 16).is_ok()) {
        match state::read(&volumes.join(id)) {
            state if id == name => return Ok((volumes.join(id), state?)),
            Ok(state) if state.volume.as_ref().is_some_and(|volume| volume.name == name) => {
                found.push((volumes.join(id), state))
            }
            _ => {}
        }
    }
    let count = found.len();
    let why = || format!("{count} readable replicas are named {name:?}; give the name of one folder in it instead");
    found.pop().filter(|_| count == 1).ok_or_else(|| at(&volumes)(io::Error::other(why())))
}

/// Writes the new file `to`. Its draft is in a folder next to it.
pub(crate) fn salvage(directory: &Path, name: &str, to: &Path) -> io::Result<Salvaged> {
    let _lock = lock(directory)?;
    let (folder, state) = find(directory, name)?;
    if to.symlink_metadata().is_ok() {
        return Err(at(to)(io::Error::other("the file exists; name a new one")));
    }
    let mut draft = to.as_os_str().to_owned();
    draft.push(".unfinished");
    let draft = PathBuf::from(draft);
    DirBuilder::new().mode(0o700).create(&draft).map_err(at(&draft))?;
    let image = draft.join(format!("data.{}", state.image));
    let salvaged = build(&folder, state, &draft).and_then(|salvaged| {
        fs::set_permissions(&image, fs::Permissions::from_mode(0o600))?;
        fs::rename(&image, to).map_err(at(to))?;
        sync_directory(&draft.join("..")).map(|()| salvaged)
    });
    fs::remove_dir_all(&draft).map_err(at(&draft))?;
    salvaged
}

fn build(folder: &Path, state: State, draft: &Path) -> io::Result<Salvaged> {
    let size = state.volume.map_or(0, |volume| volume.size);
    let mut machine = Machine::from(state.machine.unwrap_or_default());
    let first = machine.meta.last_log_id.next_index();
    let wal = copy_log(folder, draft, first).map_err(|error| {
        let image = folder.join(format!("data.{}", state.image));
        damaged(format!("{error}; {} is a raw image, but may lack the writes since its checkpoint", image.display()))
    })?;

    let coverage = Coverage { summed: state.summed, hashed: state.hashed };
    let sums = Sums::copy(folder, draft, state.image, size, coverage);
    let sums = sums.map_err(|error| damaged(format!("its blocks cannot be checked: {error}")));
    let coverage = if sums.is_ok() { coverage } else { Coverage::default() };
    let image = Image::open_copy(folder, draft, state.image, size, coverage)?;

    loop {
        let next = machine.meta.last_log_id.next_index();
        let entries = wal.read(next..u64::MAX, BATCH_BYTES)?;
        if entries.is_empty() {
            image.sync()?;
            let mixed = (next < state.patched_to.max(state.ahead_to))
                .then(|| damaged("an unfinished transfer has overwritten parts of it"));
            let loss = mixed.or_else(|| check_files(folder).and(sums).and(check_blocks(&image)).err());
            return Ok(Salvaged { entries: next - first, loss });
        }
        for entry in entries {
            match machine.apply(entry).1 {
                Some(Effect::Write { offset, data }) => image.write(offset, &data, Rest::Trusted)?,
                Some(Effect::Zero(range)) => image.zero(range, Rest::Trusted)?,
                Some(Effect::Grow(size)) => image.grow(size, Rest::Trusted)?,
                Some(Effect::Checksum { .. }) | None => {}
            }
        }
    }
}

fn check_blocks(image: &Image) -> io::Result<()> {
    let mut offset = image.next_used(0)?;
    while offset < image.size() {
        image.read(image.piece(offset))?;
        offset = image.next_used(image.piece(offset).end)?;
    }
    Ok(())
}

/// raft-log writes to a log that it opens. The copy has no mark, so a log that has lost its end gives what it has.
fn copy_log(folder: &Path, draft: &Path, first: u64) -> io::Result<Wal> {
    let [from, to] = [folder, draft].map(|folder| folder.join("log"));
    fs::create_dir(&to).map_err(at(&to))?;
    for name in list(&from)?.iter().filter(|name| name.ends_with(".wal")) {
        fs::copy(from.join(name), to.join(name)).map_err(at(&from.join(name)))?;
    }
    let wal = Wal::open(draft, MAX_IO)?;
    if wal.purged().next_index() > first {
        return Err(damaged("the file `state` is older than the start of the log"));
    }
    Ok(wal)
}
