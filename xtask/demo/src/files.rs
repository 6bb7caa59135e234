//! The files that the client stores.

use std::{fs, io, path::Path};

use bytes::Bytes;

pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) content: Bytes,
}

/// Writes files of random bytes: eight of each power of two from 1 KiB to 4 MiB.
pub(crate) fn write(folder: &Path) -> io::Result<()> {
    let mut random = fastrand::Rng::new();
    for number in 0..8 {
        for power in 10..=22 {
            let mut content = vec![0; 1 << power];
            random.fill(&mut content);
            fs::write(folder.join(format!("{number}-{power}")), content)?;
        }
    }
    Ok(())
}

pub(crate) fn read(folder: &Path) -> io::Result<Vec<File>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        files.push(File { name, content: fs::read(entry.path())?.into() });
    }
    Ok(files)
}
