//! What `connect` and `bind` take as an address.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
};

use ucrpc_transport::__private::Locator;
use ucrpc_transport::{Address, HostPort};

/// An address for [`TcpStream::connect`](crate::TcpStream::connect) and [`TcpListener::bind`](crate::TcpListener::bind):
/// everything that tokio's `ToSocketAddrs` takes, and strings with a scheme.
///
/// | | `connect` | `bind` |
/// |---|---|---|
/// | `host:port`, and all of tokio's forms | as `tcp://`, unless the variable `UCRPC_TRANSPORT` is `auto` or `ucx` | as `auto://` |
/// | `auto://host:port` | greets a server that uses this crate, and takes RDMA if possible, else TCP | RDMA and TCP; the client may be any program |
/// | `ucx://host:port` | RDMA or whatever else UCX has, or an error | only UCX |
/// | `tcp://host:port` | TCP; the server may be any program | only TCP |
pub trait ToSocketAddrs {
    /// The addresses to try, in this order.
    ///
    /// # Errors
    /// `InvalidInput` for a string that is not an address, or one without a TCP port.
    fn to_addresses(&self) -> io::Result<Vec<Address>>;

    /// Returns true if the program has chosen the scheme of those addresses, as in a string with `://` or an [`Address`].
    fn has_scheme(&self) -> bool {
        false
    }
}

fn by_host(host: impl ToString, port: u16) -> io::Result<Vec<Address>> {
    Ok(vec![Address::Auto(HostPort { host: host.to_string(), port })])
}

impl ToSocketAddrs for Address {
    fn to_addresses(&self) -> io::Result<Vec<Address>> {
        match self {
            Self::Auto(_) | Self::Ucx(_) | Self::Tcp(_) => Ok(vec![self.clone()]),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{self} has no TCP port: use host:port, auto://, ucx:// or tcp://"),
            )),
        }
    }

    fn has_scheme(&self) -> bool {
        true
    }
}

impl ToSocketAddrs for str {
    fn to_addresses(&self) -> io::Result<Vec<Address>> {
        self.parse::<Address>()?.to_addresses()
    }

    fn has_scheme(&self) -> bool {
        Locator::split(self).is_some()
    }
}

impl ToSocketAddrs for String {
    fn to_addresses(&self) -> io::Result<Vec<Address>> {
        self.as_str().to_addresses()
    }

    fn has_scheme(&self) -> bool {
        self.as_str().has_scheme()
    }
}

impl ToSocketAddrs for [SocketAddr] {
    fn to_addresses(&self) -> io::Result<Vec<Address>> {
        Ok(self.iter().map(|address| Address::Auto((*address).into())).collect())
    }
}

impl<T: ToSocketAddrs + ?Sized> ToSocketAddrs for &T {
    fn to_addresses(&self) -> io::Result<Vec<Address>> {
        (**self).to_addresses()
    }

    fn has_scheme(&self) -> bool {
        (**self).has_scheme()
    }
}

macro_rules! to_address {
    ($($type:ty: |$value:ident| $address:expr;)*) => {
        $(impl ToSocketAddrs for $type {
            fn to_addresses(&self) -> io::Result<Vec<Address>> {
                let $value = self;
                $address
            }
        })*
    };
}

to_address! {
    SocketAddr: |at| [*at].to_addresses();
    SocketAddrV4: |at| by_host(at.ip(), at.port());
    SocketAddrV6: |at| SocketAddr::V6(*at).to_addresses();
    (IpAddr, u16): |at| by_host(at.0, at.1);
    (Ipv4Addr, u16): |at| by_host(at.0, at.1);
    (Ipv6Addr, u16): |at| by_host(at.0, at.1);
    (&str, u16): |at| by_host(at.0, at.1);
    (String, u16): |at| by_host(&at.0, at.1);
}
