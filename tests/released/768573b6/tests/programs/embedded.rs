//! A server inside an event loop of the application.

use std::thread::{self, ThreadId};

use rustix::event::{PollFd, PollFlags, poll};
use ucrpc::{Dispatcher, DispatcherConfig, LocalDispatcher};

use super::*;

struct OnThread(ThreadId);

impl Jobs for OnThread {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        assert_eq!(thread::current().id(), self.0);
        Ok(job)
    }
}

#[test]
fn handlers_run_inside_the_turns_of_another_loop() {
    for address in ADDRESSES {
        let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap().stay_in_parent();
        assert!(local.enter(|| Dispatcher::current().is_some()));
        let server = serve(Server::builder().on(local.handle()), address, OnThread(thread::current().id()));

        let client = JobsClient::new(Channel::builder(server.address()).timeout(LONG).connect_lazy().unwrap());
        let caller = thread::spawn(move || (0..20).map(|n| client.run(job(n)).blocking().unwrap().number).sum::<u64>());

        let descriptor = local.descriptor().unwrap();
        while !caller.is_finished() {
            local.turn();
            let timeout = local.timeout().try_into().unwrap();
            poll(&mut [PollFd::new(&descriptor, PollFlags::IN)], Some(&timeout)).unwrap();
        }
        assert_eq!(caller.join().unwrap(), 190);
    }
}
