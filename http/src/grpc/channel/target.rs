//! The address of a gRPC server, also in the forms that gRPC's own clients take.

use ucrpc_rpc::{IntoAddress, Status};
use ucrpc_transport::__private::Locator;
use ucrpc_transport::Address;

#[derive(Debug)]
pub(super) struct Target {
    /// It is `tcp://` or `unix://`.
    pub(super) address: Address,
    pub(super) needs_tls: bool,
}

impl Target {
    pub(super) fn new(address: impl IntoAddress) -> Result<Self, Status> {
        let parts = address.address_text().and_then(Locator::split);
        let (host, port, needs_tls) = match parts.map(|it| (it.scheme(), it.rest)) {
            Some((scheme, host)) if scheme == "http" => (host, 80, false),
            Some((scheme, host)) if scheme == "https" => (host, 443, true),
            Some((scheme, path)) if scheme == "dns" && path.starts_with('/') => (&path[1..], 443, false),
            Some((scheme, _)) if !["auto", "ucx", "tcp", "unix"].contains(&&*scheme) => return Err(unknown(&scheme)),
            _ => return Self::plain(address.into_address()?),
        };
        let host = host.trim_suffix('/');
        let has_port = host.contains(':') && !host.ends_with(']');
        let address = if has_port { format!("tcp://{host}") } else { format!("tcp://{host}:{port}") };
        Ok(Self { address: address.into_address()?, needs_tls })
    }

    fn plain(address: Address) -> Result<Self, Status> {
        let address = match address {
            // `UCRPC_TRANSPORT` may have made `ucx://` of `auto://`.
            Address::Auto(at) | Address::Tcp(at) | Address::Ucx(at) => Address::Tcp(at),
            Address::Unix(_) => address,
            _ => return Err(unknown(address.scheme())),
        };
        Ok(Self { address, needs_tls: false })
    }
}

fn unknown(scheme: &str) -> Status {
    let forms = "host:port, http://host:port, https://host:port, dns:///host:port or unix:///path";
    Status::invalid_argument(format!("gRPC cannot use this address with {scheme}://: write {forms}"))
}
