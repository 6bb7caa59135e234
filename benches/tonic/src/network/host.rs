//! A host is a network namespace without a name, whose only route leads to a tun device. It ends with its last user.

#![allow(unsafe_code, reason = "the standard library has neither namespaces nor tun devices")]

use std::fs::{self, File};
use std::os::{fd::AsRawFd, unix::fs::OpenOptionsExt};
use std::{io, process::Command, thread, time::Duration};

use crate::Result;

pub(crate) const CLIENT: &str = "192.0.2.1";
pub(crate) const SERVER: &str = "192.0.2.2";

/// Large packets keep the link's work small.
pub(crate) const MTU: usize = 65_000;

const DEVICE: &str = "emulated";

pub(crate) struct Host {
    namespace: File,
    device: File,
}

impl Host {
    /// Moves this thread to a new host. `buffers` replaces the kernel's limit for the buffers of a socket.
    pub(crate) fn new(own: &str, peer: &str, buffers: Option<u32>) -> Result<Self> {
        // SAFETY: It takes no pointer, and this flag changes only where the thread makes its later sockets.
        check(unsafe { libc::unshare(libc::CLONE_NEWNET) })
            .map_err(|error| format!("a namespace needs root: {error}"))?;
        let host = Self { namespace: File::open("/proc/thread-self/ns/net")?, device: open_tun()? };

        ip(&format!("link set {DEVICE} mtu {MTU} txqueuelen 20000 up"))?;
        ip(&format!("address add {own}/32 dev {DEVICE}"))?;
        // Every kernel has Reno, and its slow start does not end early on a long link.
        ip(&format!("route add {peer} dev {DEVICE} congctl reno"))?;
        if let Some(bytes) = buffers {
            fs::write("/proc/sys/net/ipv4/tcp_wmem", format!("4096 16384 {bytes}"))?;
            fs::write("/proc/sys/net/ipv4/tcp_rmem", format!("4096 {bytes} {}", 2 * bytes))?;
        }
        Ok(host)
    }

    /// The processes that this thread starts from now on run on this host.
    pub(crate) fn enter(&self) -> io::Result<()> {
        // SAFETY: The descriptor is open, and the call changes only where the thread makes its later sockets.
        check(unsafe { libc::setns(self.namespace.as_raw_fd(), libc::CLONE_NEWNET) })
    }

    /// Gives closed sockets ten seconds to end. Without the link, they would keep their buffers for minutes, and slow later programs.
    pub(crate) fn wait_for_sockets(&self) -> io::Result<()> {
        self.enter()?;
        for _ in 0..100 {
            if fs::read_to_string("/proc/thread-self/net/sockstat")?.contains("TCP: inuse 0 ") {
                break;
            }
            thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Each read or write is one IP packet, and none blocks.
    pub(crate) fn device(&self) -> io::Result<File> {
        self.device.try_clone()
    }
}

fn open_tun() -> io::Result<File> {
    let device = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());

    // SAFETY: The kernel copies one `ifreq` from and to `request`, which is that long.
    check(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    Ok(device)
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn ip(arguments: &str) -> Result<()> {
    let status =
        Command::new("ip").args(arguments.split(' ')).status().map_err(|error| format!("cannot run ip: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("ip {arguments} has failed").into()) }
}
