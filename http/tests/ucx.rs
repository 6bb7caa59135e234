//! The page about UCX. This test loads it, so it has a process of its own.

mod util;

use ucrpc_http::Http;
use ucrpc_rpc::{Channel, Server};
use util::{Echo, get, say, start};

#[test]
fn the_page_about_ucx_shows_what_is_loaded_and_loads_nothing() {
    let server = start();
    let page = get(&server, "/ucx");
    assert!(page.contains("UCX is not"), "{page}");
    let is_loaded = || std::fs::read_to_string("/proc/self/maps").unwrap().contains("libucp");
    assert!(!is_loaded(), "the page has loaded UCX");

    let server = Server::builder()
        .service(Echo::default())
        .listen("ucx://127.0.0.1:0")
        .protocol(Http::new().pages(true))
        .start()
        .unwrap();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    assert_eq!(say(&channel, "hello").unwrap(), "hello");
    assert!(is_loaded());
    let page = get(&server, "/ucx");
    let lines: Vec<_> = page.lines().map(|line| line.split(" | ").map(str::trim).collect::<Vec<_>>()).collect();
    assert!(lines.iter().any(|line| line[0].starts_with("UCX 1.") && line[0].contains("libucp.so")), "{page}");
    assert!(lines.iter().any(|line| line[..] == ["lo", "tcp"]), "{page}");
    assert!(lines.iter().any(|line| line[0] == "UCX_HANDLE_ERRORS" && line[2] == "ucrpc"), "{page}");
}
