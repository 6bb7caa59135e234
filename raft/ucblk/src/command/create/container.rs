//! Recognises files that contain a disk image and are none themselves.

/// [`advice`] needs so many bytes from the start of a file.
pub(super) const HEAD: u64 = 512;

const CONVERT: &str = "qemu-img convert -O raw FILE NEW";

/// The name of each format, the offset and the bytes of its signature, and a command that unpacks it.
const FORMATS: [(&str, usize, &[u8], &str); 14] = [
    ("qcow2", 0, b"QFI\xfb", CONVERT),
    ("QED", 0, b"QED\0", CONVERT),
    ("VMDK", 0, b"KDMV", CONVERT),
    ("VMDK", 0, b"# Disk DescriptorFile", CONVERT),
    ("VHD", 0, b"conectix", CONVERT),
    ("VHDX", 0, b"vhdxfile", CONVERT),
    ("VDI", 64, b"\x7f\x10\xda\xbe", CONVERT),
    ("gzip", 0, b"\x1f\x8b\x08", "gzip -d <FILE >NEW"),
    ("bzip2", 4, b"1AY&SY", "bzip2 -d <FILE >NEW"),
    ("xz", 0, b"\xfd7zXZ\0", "xz -d <FILE >NEW"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd", "zstd -d <FILE >NEW"),
    ("7z", 0, b"7z\xbc\xaf\x27\x1c", "7z x FILE"),
    ("zip", 0, b"PK\x03\x04", "unzip FILE"),
    ("tar", 257, b"ustar", "tar -xf FILE"),
];

/// What to tell the user, unless a file with this start may be a raw image.
pub(super) fn advice(head: &[u8]) -> Option<String> {
    let has = |offset: usize, signature| head.get(offset..).is_some_and(|rest| rest.starts_with(signature));
    let (name, _, _, command) = FORMATS.into_iter().find(|(_, offset, signature, _)| has(*offset, *signature))?;
    Some(format!("it looks like {name}, not like a raw image; run `{command}` first, or add --raw to copy it as it is"))
}
