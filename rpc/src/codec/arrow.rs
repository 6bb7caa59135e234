//! Checks a stream of Arrow's IPC format before pyarrow reads it, and tells such a stream from a block of a file.
//!
//! pyarrow can validate a batch only after it has read it. This refuses whatever would let that reading take far more memory than the
//! stream has, or work on the unchecked data. The numbers of the fields are those of `Message.fbs` and `Schema.fbs` in Arrow's format.

type Checked<T> = Result<T, &'static str>;

const BROKEN: &str = "it is no stream of the IPC format";

/// Each message begins with these bytes, and then the length of its metadata.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// `MetadataVersion::V5`. Older versions have another way to ask for compression.
const V5: i16 = 4;

// The kinds of messages, and the one type that has a string.
const SCHEMA: u8 = 1;
const DICTIONARY_BATCH: u8 = 2;
const RECORD_BATCH: u8 = 3;
const TIMESTAMP: u8 = 10;

/// FlatBuffers can refer to one string or table many times, and pyarrow copies each. The copies may have this multiple of the bytes of
/// their metadata, which leaves room for a writer that shares strings.
const MAX_EXPANSION: usize = 16;

/// The bytes that a field or an entry of metadata counts for, without its strings.
const ENTRY: usize = 64;

fn read<const N: usize>(bytes: &[u8], at: usize) -> Checked<[u8; N]> {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().ok_or(BROKEN)
}

fn length(number: [u8; 8]) -> Checked<usize> {
    usize::try_from(i64::from_le_bytes(number)).map_err(|_| BROKEN)
}

/// Returns the position to which the offset at `at` points.
fn follow(bytes: &[u8], at: usize) -> Checked<usize> {
    Ok(at + u32::from_le_bytes(read(bytes, at)?) as usize)
}

/// A table of FlatBuffers.
#[derive(Clone, Copy)]
struct Table<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Table<'a> {
    fn behind(bytes: &'a [u8], offset_at: usize) -> Checked<Self> {
        Ok(Self { bytes, at: follow(bytes, offset_at)? })
    }

    /// Returns the position of a field, or `None` if the table does not have it.
    fn find(self, field: usize) -> Checked<Option<usize>> {
        let distance = i32::from_le_bytes(read(self.bytes, self.at)?) as isize;
        let vtable = self.at.checked_add_signed(-distance).ok_or(BROKEN)?;
        let entry = |at| read(self.bytes, vtable + at).map(|number| usize::from(u16::from_le_bytes(number)));

        let slot = 4 + 2 * field;
        let offset = if slot < entry(0)? { entry(slot)? } else { 0 };
        Ok((offset != 0).then_some(self.at + offset))
    }

    /// A field that is missing is zero.
    fn scalar<const N: usize>(self, field: usize) -> Checked<[u8; N]> {
        self.find(field)?.map_or(Ok([0; N]), |at| read(self.bytes, at))
    }

    fn table(self, field: usize) -> Checked<Self> {
        Self::behind(self.bytes, self.find(field)?.ok_or(BROKEN)?)
    }

    /// Returns the positions of the items in a vector or a string, which have `size` bytes each. A field that is missing has none.
    fn items(self, field: usize, size: usize) -> Checked<impl ExactSizeIterator<Item = usize>> {
        let (mut first, mut count) = (0, 0);
        if let Some(at) = self.find(field)? {
            let vector = follow(self.bytes, at)?;
            (first, count) = (vector + 4, u32::from_le_bytes(read(self.bytes, vector)?) as usize);
        }
        let fits = first + count * size <= self.bytes.len();
        fits.then(|| (0..count).map(move |index| first + index * size)).ok_or(BROKEN)
    }

    fn tables(self, field: usize) -> Checked<impl Iterator<Item = Checked<Self>>> {
        Ok(self.items(field, 4)?.map(move |at| Self::behind(self.bytes, at)))
    }
}

/// The bytes that pyarrow may still copy out of a message's metadata.
struct Allowance(usize);

impl Allowance {
    fn take(&mut self, bytes: usize) -> Checked<()> {
        self.0 = self.0.checked_sub(bytes).ok_or("its metadata repeats the same parts too often")?;
        Ok(())
    }

    fn take_pairs(&mut self, owner: Table<'_>, field: usize) -> Checked<()> {
        for pair in owner.tables(field)? {
            let pair = pair?;
            self.take(ENTRY + pair.items(0, 1)?.len() + pair.items(1, 1)?.len())?;
        }
        Ok(())
    }
}

fn check_schema(schema: Table<'_>, allowance: &mut Allowance) -> Checked<()> {
    // pyarrow would swap the bytes of data that nobody has validated.
    if i16::from_le_bytes(schema.scalar(0)?) != i16::from(cfg!(target_endian = "big")) {
        return Err("it has another byte order than this host");
    }
    allowance.take_pairs(schema, 2)?;

    // Each entry is a table, and the number of its vector of fields.
    let mut pending = vec![(schema, 1)];
    while let Some((parent, children)) = pending.pop() {
        for field in parent.tables(children)? {
            let field = field?;
            allowance.take(ENTRY + field.items(0, 1)?.len())?;
            allowance.take_pairs(field, 6)?;
            if field.scalar(2)? == [TIMESTAMP] {
                allowance.take(field.table(3)?.items(1, 1)?.len())?;
            }
            pending.push((field, 5));
        }
    }
    Ok(())
}

fn check_batch(batch: Table<'_>, body_len: usize) -> Checked<()> {
    if batch.find(3)?.is_some() {
        return Err("it is compressed: write it without compression");
    }

    // Buffers that overlap would make the validation go through the same bytes any number of times.
    let buffers = batch.items(2, 16)?;
    let mut buffers_left = buffers.len();
    let mut bytes_left = body_len;
    for at in buffers {
        let len = length(read(batch.bytes, at + 8)?)?;
        bytes_left = bytes_left.checked_sub(len).ok_or("its buffers have more bytes than their message")?;
    }

    // pyarrow allocates the list of a view column's buffers before it looks for them.
    for at in batch.items(4, 8)? {
        let count = length(read(batch.bytes, at)?)?;
        buffers_left = buffers_left.checked_sub(count).ok_or("its columns name more buffers than it has")?;
    }
    Ok(())
}

/// Returns the length of the body that follows this metadata.
fn check_message(metadata: &[u8]) -> Checked<usize> {
    let message = Table::behind(metadata, 0)?;
    if i16::from_le_bytes(message.scalar(0)?) != V5 {
        return Err("its metadata does not have version 5");
    }
    let mut allowance = Allowance(MAX_EXPANSION * metadata.len());
    allowance.take_pairs(message, 4)?;

    let (header, body_len) = (message.table(2)?, length(message.scalar(3)?)?);
    match message.scalar(1)? {
        [SCHEMA] => check_schema(header, &mut allowance)?,
        [RECORD_BATCH] => check_batch(header, body_len)?,
        [DICTIONARY_BATCH] if header.scalar(2)? == [0] => check_batch(header.table(1)?, body_len)?,
        // pyarrow would copy the whole dictionary for each delta.
        [DICTIONARY_BATCH] => return Err("it has the delta of a dictionary: write whole dictionaries"),
        _ => return Err(BROKEN),
    }
    Ok(body_len)
}

/// Returns the first message if the stream has exactly two, which for a valid one are a schema and a batch.
///
/// # Errors
///
/// The reason why pyarrow must not read these bytes.
pub fn check_stream(stream: &[u8]) -> Checked<Option<&[u8]>> {
    let mut rest = stream;
    let mut messages = 0;
    let mut first = None;
    while !rest.is_empty() {
        let (len, after) = rest.strip_prefix(&CONTINUATION).and_then(<[u8]>::split_first_chunk).ok_or(BROKEN)?;
        let (metadata, after) = after.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(BROKEN)?;
        if metadata.is_empty() {
            if !after.is_empty() {
                return Err("it goes on after its end");
            }
            break;
        }

        rest = after.get(check_message(metadata)?..).ok_or(BROKEN)?;
        first = first.or(Some(&stream[..stream.len() - rest.len()]));
        messages += 1;
    }
    Ok(first.filter(|_| messages == 2))
}

/// Returns true if `bytes` are exactly one stream, from its schema to the mark of its end.
pub(crate) fn is_whole_stream(bytes: &[u8]) -> bool {
    let before_end = bytes.strip_suffix(&[0; 4]).and_then(|rest| rest.strip_suffix(&CONTINUATION));
    before_end.is_some_and(|messages| !messages.is_empty() && check_stream(messages).is_ok())
}
