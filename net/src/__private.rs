//! What `ucrpc tunnel` needs from this crate. It is not an API.

use std::io;

use ucrpc_transport::{__private::with_key_proof, ListenConfig};

use crate::{Address, TcpListener, TcpStream, config, dial::dial};

/// Listens for clients that have the cluster key.
pub async fn bind_with_key(address: &Address) -> io::Result<TcpListener> {
    TcpListener::bind_with(address, ListenConfig::default().connection(with_key_proof(config()))).await
}

/// Connects to a server that uses this crate. It never goes on without a hello, because the server may demand the key.
pub async fn connect_with_key(address: &Address) -> io::Result<TcpStream> {
    TcpStream::new(dial(&address.clone().with_override()?, with_key_proof(config())).await?)
}
