//! A tonic program that was written against `ucrpc-tonic` of the release b3e077ae. Do not edit it.
//!
//! `serve WAY` prints its port, and serves until its input ends. `call WAY PORT` checks all methods, and prints the route.
//! The ways with TLS read `ca.crt`, `tls.crt` and `tls.key`.

#![allow(deprecated, clippy::all, reason = "a program of a user")]

/// What tonic's generator has made of `blocks.proto`.
#[allow(dead_code, reason = "generated code")]
#[rustfmt::skip]
mod blocks;
mod client;
mod server;

use tonic::tunnel::Tls;

use blocks::Block;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Most blocks are short, so that they share frames. Their bytes have a prime period.
fn block(number: u64) -> Block {
    let len = match number % 500 {
        1 => 20_000,
        2 => 3 << 20,
        rest => rest as usize % 100,
    };
    let period: Vec<u8> = (0..251).map(|at| (number * 31 + at * 7) as u8).collect();
    let mut data = period.repeat(len / 251 + 1);
    data.truncate(len);
    Block { number, data: data.into() }
}

fn tls() -> Outcome<Tls> {
    Ok(Tls::from_files("tls.crt", "tls.key")?.trust("ca.crt")?)
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Outcome {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", way] => server::serve(way).await,
        ["call", way, port] => client::call(way, port).await,
        _ => Err("use `serve WAY` or `call WAY PORT`".into()),
    }
}
