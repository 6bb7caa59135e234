//! The server's process.

use std::{
    io::{self, BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use tokio::runtime::Runtime;
use ucrpc_rpc::Server;
use ucrpc_transport::{Dispatcher, DispatcherConfig, ListenConfig};

use crate::{
    case::{Case, connection_config},
    error::Result,
    store::Store,
};

/// Begins the line with the address. UCX may log to the same output.
const LISTENING: &str = "listening on ";

/// Prints the address, and serves until the input ends. So it never outlives its client.
pub(crate) fn run(case: Case) -> Result<()> {
    let runtime = Runtime::new()?;
    let _context = runtime.enter();

    let config = ListenConfig::default().connection(connection_config());
    let mut builder = Server::builder().concurrent(true).service(Store::default()).transport(config);
    if case.is_remote() {
        let config = DispatcherConfig::default().shared_memory(false).ucx(case == Case::Rdma);
        builder = builder.on(Dispatcher::spawn(config)?);
    }
    let server = builder.listen(format!("{}127.0.0.1:0", case.scheme())).start()?;

    println!("{LISTENING}{}", server.address());
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

/// Starts that process, and returns it with its address.
pub(crate) fn spawn(case: Case) -> Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    let mut child = command.args(["server", case.name()]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(io::Result::ok);
    let address = lines.find_map(|line| Some(line.strip_prefix(LISTENING)?.to_owned()));
    Ok((child, address.ok_or("the server did not start")?))
}
