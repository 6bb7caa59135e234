//! With `handlers_on`, only the handler leaves the dispatcher.

use std::{io::Write, net::TcpStream, sync::mpsc};

use ucrpc::{EndedCall, ServerInterceptor, raw::call::Reply};

use super::*;

/// Notes each step of a call, and whether it runs on a dispatcher.
struct Steps(Notes<(&'static str, bool)>);

impl ServerInterceptor for Steps {
    fn request(&self, _: &mut CallContext) -> Result<(), Status> {
        self.0.add(("request", Dispatcher::current().is_some()));
        Ok(())
    }

    fn reply(&self, _: &mut Reply) {
        self.0.add(("reply", Dispatcher::current().is_some()));
    }

    fn end(&self, _: &EndedCall<'_>) {
        self.0.add(("end", Dispatcher::current().is_some()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interceptors_run_on_the_dispatcher() {
    let app = App::new();
    for address in ADDRESSES {
        let steps = Notes::new();
        let server = Server::builder().handlers_on(app.handle()).interceptor(Steps(steps.clone()));
        let of_handler = steps.clone();
        let server = serve(server, address, move |job| {
            let steps = of_handler.clone();
            async move {
                assert!(is_on_app());
                steps.add(("handler", Dispatcher::current().is_some()));
                work(&job);
                tokio::task::yield_now().await;
                assert!(is_on_app());
            }
        });
        let client = connect(&server).await;
        for work_ms in [0, 0, 5, 5, 5, 0] {
            client.run(job(0, work_ms)).await.unwrap();
            assert_eq!(
                steps.wait_for(4).await,
                [("request", true), ("handler", false), ("reply", true), ("end", true)]
            );
        }
    }
}

/// Notes the code with which each call ends.
struct Ends(Notes<Option<Code>>);

impl ServerInterceptor for Ends {
    fn end(&self, call: &EndedCall<'_>) {
        self.0.add(call.result.err().map(Status::code));
    }
}

/// A request of brpc's protocol with a timeout. A channel would cancel it at the deadline, and so hide the server's timer.
fn request_with_timeout(milliseconds: u8) -> Vec<u8> {
    assert!(milliseconds < 0x80, "it fits into one byte of a varint");
    let request = [&b"\x0a\x09jobs.Jobs\x12\x03Run\x40"[..], &[milliseconds]].concat();
    let meta = [&[0x0a, request.len() as u8][..], &request, b"\x20\x07"].concat();
    let len = (meta.len() as u32).to_be_bytes();
    [&b"PRPC"[..], &len, &len, &meta].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_fires_while_the_handler_blocks() {
    let (app, ends, blocked) = (App::new(), Notes::new(), Notes::new());
    let server = Server::builder().handlers_on(app.handle()).interceptor(Ends(ends.clone()));
    let of_handler = blocked.clone();
    let server = serve(server, ADDRESSES[0], move |_| {
        let blocked = of_handler.clone();
        async move {
            let (release, released) = mpsc::channel::<()>();
            blocked.add(release);
            _ = released.recv();
        }
    });
    let mut socket = TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap();
    // On a busy machine, a call may expire before its handler has started.
    for _ in 0..50 {
        socket.write_all(&request_with_timeout(100)).unwrap();
        // The handler cannot return meanwhile, because the notes keep its sender.
        let ended = ends.wait_for(1).await;
        if !blocked.take().is_empty() && ended == [Some(Code::ERPCTIMEDOUT)] {
            return;
        }
    }
    panic!("no call has expired while its handler was blocked");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_fail_with_elogoff_when_the_runtime_is_gone() {
    for address in ADDRESSES {
        let (app, started) = (App::new(), Notes::new());
        let of_handler = started.clone();
        let server = serve(Server::builder().handlers_on(app.handle()), address, move |_| {
            of_handler.add(());
            std::future::pending()
        });
        let client = connect(&server).await;
        let running = client.run(job(0, 0)).max_attempts(1).into_future();
        started.wait_for(1).await;
        drop(app);
        assert_eq!(running.await.unwrap_err().code(), Code::ELOGOFF);
        assert_eq!(client.run(job(1, 0)).max_attempts(1).await.unwrap_err().code(), Code::ELOGOFF);
    }
}
