//! Neither the decoder of negotiation messages nor the decisions after it may panic. Everything that it accepts can be
//! encoded again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ucrpc_transport::{
    __private::proto::{
        auth::{ClusterKey, LEN, Transcript, Trust},
        header::Credit,
        hello::{self, Decoded, LaneSets, Message, UcxInfo},
        negotiate::{self, Ability, Local, Policy},
    },
    FallbackReason,
};

fn info() -> UcxInfo {
    UcxInfo { version: (1, 13, 1), fingerprint: 7, settings: "seg=8256".to_owned(), worker_address: vec![1, 2, 3] }
}

fn local(policy: Policy, ucx: bool) -> Local {
    let ability =
        Ability { lanes: LaneSets { rdma: true, all: true }, key: Some(ClusterKey::new([1; LEN])), open: true };
    Local {
        policy,
        required_features: 1,
        supported_features: 3,
        ucx: if ucx { Ok(ability) } else { Err(FallbackReason::NoLibrary("none".into())) },
        max_message: 1 << 30,
        max_head: 1 << 16,
        credit: Credit { messages: 64, bytes: 1 << 20 },
        keepalive_ms: 750,
    }
}

fuzz_target!(|bytes: &[u8]| {
    ucrpc_transport::__private::check_rails(bytes);

    let (message, used) = match hello::decode(bytes) {
        Ok(Decoded::Message(message, used)) => (message, used),
        Ok(Decoded::NeedMore(need)) => {
            assert!(need > bytes.len() && need <= hello::ENVELOPE + hello::MAX_FIELDS_LEN);
            return;
        }
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    assert!(used <= bytes.len());
    for policy in [Policy::Auto, Policy::TcpOnly, Policy::UcxRequired] {
        for ucx in [false, true] {
            match &message {
                Message::ClientHello(hello) => drop(negotiate::answer(&local(policy, ucx), hello)),
                Message::Accept(accept) => {
                    drop(negotiate::judge(&local(policy, ucx), ucx.then(info).as_ref(), accept));
                }
                Message::Challenge(challenge) => drop(negotiate::accept_challenge(&local(policy, ucx), challenge)),
                Message::Response(response) => drop(negotiate::compatible(&info(), &response.ucx)),
                Message::Reject(reject) => drop(negotiate::reject_error(reject.code, &reject.text)),
                Message::Fallback(fallback) => {
                    drop(negotiate::mirror(&negotiate::from_wire(fallback.code, &fallback.text)));
                }
                Message::Ready(_) | Message::Ping(_) | Message::Pong(_) | Message::ShmInvite(_) => {}
                Message::Proof(_) | Message::KeyDemand(_) | Message::KeyProof(_) => {}
            }
        }
    }
    assert!(!Transcript::new(&Trust::Key(ClusterKey::new([1; LEN])), b"hello").verify(bytes), "nobody guesses a MAC");
    let again = hello::encode(&message);
    assert_eq!(hello::decode(&again), Ok(Decoded::Message(message, again.len())));
});
