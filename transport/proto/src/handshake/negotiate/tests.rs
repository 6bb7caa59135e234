use proptest::prelude::*;

use super::*;
use crate::{
    config::Lanes,
    handshake::hello::{Decoded, Message, Reject, decode, encode},
};

fn info(version: (u16, u16, u16), fingerprint: u64) -> UcxInfo {
    UcxInfo { version, fingerprint, settings: format!("seg={fingerprint}"), worker_address: vec![1, 2, 3] }
}

/// What one side states, and the description of its UCX.
#[derive(Clone)]
struct Side {
    local: Local,
    ucx: UcxInfo,
}

fn key(byte: u8) -> Option<ClusterKey> {
    Some(ClusterKey::new([byte; auth::LEN]))
}

fn side(policy: Policy, ucx: Result<UcxInfo, FallbackReason>) -> Side {
    let ability = |_: &UcxInfo| Ability { lanes: LaneSets { rdma: true, all: false }, key: key(1), open: false };
    let local = Local {
        policy,
        required_features: 0b01,
        supported_features: 0b11,
        ucx: ucx.as_ref().map(ability).map_err(Clone::clone),
        max_message: 1 << 30,
        max_head: 1 << 16,
        credit: Credit { messages: 64, bytes: 1 << 20 },
        keepalive_ms: 750,
    };
    Side { local, ucx: ucx.unwrap_or_else(|_| info((0, 0, 0), 0)) }
}

fn with(mut side: Side, change: impl Fn(&mut Ability)) -> Side {
    change(side.local.ucx.as_mut().expect("it has ucx"));
    side
}

fn ok() -> Result<UcxInfo, FallbackReason> {
    Ok(info((1, 13, 1), 7))
}

fn off() -> Result<UcxInfo, FallbackReason> {
    Err(FallbackReason::Disabled("UCRPC_TRANSPORT=tcp".into()))
}

fn missing() -> Result<UcxInfo, FallbackReason> {
    Err(FallbackReason::NoLibrary("libucp.so.0 not found".into()))
}

/// Lets two sides negotiate. Returns the server's last answer, and the client's decision after the messages were
/// encoded and decoded.
fn meet(client: &Side, server: &Side) -> (Option<Answer>, Result<Verdict>) {
    let hello = match client.local.client_hello(1, 2, [5; auth::LEN]) {
        Ok(hello) => hello,
        Err(error) => return (None, Err(error)),
    };
    let Message::ClientHello(hello) = over_the_wire(Message::ClientHello(hello)) else { unreachable!() };
    let mut answer = answer(&server.local, &hello);
    let mut shown = None;
    let reply = match answer.clone() {
        Answer::Challenge(lanes, trust) => {
            let challenge = Challenge { nonce: [6; auth::LEN], lanes, open: trust == Trust::Open };
            assert_eq!(accept_challenge(&client.local, &challenge), Ok(trust));
            shown = Some(&client.ucx);
            match compatible(&server.ucx, &client.ucx) {
                Ok(()) => Some(Message::Accept(server.local.accept_ucx(server.ucx.clone(), 0, 3, 4))),
                Err(reason) => {
                    answer = without_ucx(&server.local, hello.want, reason);
                    None
                }
            }
        }
        _ => None,
    };
    let reply = reply.unwrap_or_else(|| match &answer {
        Answer::AcceptTcp(reason) => Message::Accept(server.local.accept_tcp(reason.as_ref(), 3, 4)),
        Answer::Reject { code, text } => Message::Reject(Reject { code: code.to_wire(), text: text.clone() }),
        Answer::Challenge(..) => unreachable!("answered above"),
    });
    let verdict = match over_the_wire(reply) {
        Message::Accept(accept) => judge(&client.local, shown, &accept),
        Message::Reject(reject) => Err(reject_error(reject.code, &reject.text)),
        other => panic!("{other:?}"),
    };
    (Some(answer), verdict)
}

fn over_the_wire(message: Message) -> Message {
    match decode(&encode(&message)) {
        Ok(Decoded::Message(message, _)) => message,
        other => panic!("{other:?}"),
    }
}

fn error_of(verdict: Result<Verdict>) -> (ErrorKind, String) {
    let error = verdict.unwrap_err();
    (error.kind(), error.text().to_owned())
}

#[test]
fn equal_sides_use_ucx() {
    for (client, server) in [
        (Policy::Auto, Policy::Auto),
        (Policy::UcxRequired, Policy::Auto),
        (Policy::Auto, Policy::UcxRequired),
        (Policy::UcxRequired, Policy::UcxRequired),
    ] {
        let (answer, verdict) = meet(&side(client, ok()), &side(server, Ok(info((1, 13, 9), 7))));
        std::assert_matches!(answer, Some(Answer::Challenge(Lanes::Rdma, Trust::Key(_))));
        assert_eq!(verdict, Ok(Verdict::TryUcx(info((1, 13, 9), 7))), "patch versions may differ");
    }
}

#[test]
fn asking_for_tcp_needs_no_reason() {
    let (answer, verdict) = meet(&side(Policy::TcpOnly, ok()), &side(Policy::Auto, ok()));
    assert_eq!((answer, verdict), (Some(Answer::AcceptTcp(None)), Ok(Verdict::Tcp(None))));
    let (_, verdict) = meet(&side(Policy::TcpOnly, off()), &side(Policy::UcxRequired, ok()));
    let (kind, text) = error_of(verdict);
    assert_eq!(kind, ErrorKind::NoUcx);
    assert!(text.contains("this server takes ucx only"), "{text}");
}

#[test]
fn each_side_sees_the_reason_from_its_own_point_of_view() {
    let auto = |ucx| side(Policy::Auto, ucx);
    let cases = [
        (
            auto(off()),
            auto(ok()),
            "the peer has no ucx: switched off: UCRPC_TRANSPORT=tcp",
            "ucx is switched off on this side (UCRPC_TRANSPORT=tcp)",
        ),
        (
            auto(missing()),
            auto(ok()),
            "the peer has no ucx: no library: libucp.so.0 not found",
            "no ucx library on this side: libucp.so.0 not found",
        ),
        (
            auto(ok()),
            auto(off()),
            "ucx is switched off on this side (UCRPC_TRANSPORT=tcp)",
            "the peer has no ucx: switched off: UCRPC_TRANSPORT=tcp",
        ),
        (
            auto(ok()),
            auto(missing()),
            "no ucx library on this side: libucp.so.0 not found",
            "the peer has no ucx: no library: libucp.so.0 not found",
        ),
        (
            auto(missing()),
            auto(off()),
            "ucx is switched off on this side (UCRPC_TRANSPORT=tcp)",
            "no ucx library on this side: libucp.so.0 not found",
        ),
        (
            auto(ok()),
            side(Policy::TcpOnly, ok()),
            "ucx is switched off on this side (the policy is tcp only)",
            "the peer has no ucx: switched off: the policy is tcp only",
        ),
        (
            auto(ok()),
            auto(Ok(info((1, 16, 0), 7))),
            "ucx versions differ: 1.16.0 here, 1.13.1 there; choose one for both with UCRPC_UCX_LIBRARY",
            "ucx versions differ: 1.13.1 here, 1.16.0 there; choose one for both with UCRPC_UCX_LIBRARY",
        ),
        (
            auto(ok()),
            auto(Ok(info((2, 13, 1), 7))),
            "ucx versions differ: 2.13.1 here, 1.13.1 there; choose one for both with UCRPC_UCX_LIBRARY",
            "ucx versions differ: 1.13.1 here, 2.13.1 there; choose one for both with UCRPC_UCX_LIBRARY",
        ),
        (
            auto(ok()),
            auto(Ok(info((1, 13, 1), 8))),
            "ucx settings differ: seg=8 [0000000000000008] here, seg=7 [0000000000000007] there",
            "ucx settings differ: seg=7 [0000000000000007] here, seg=8 [0000000000000008] there",
        ),
    ];
    for (client, server, at_server, at_client) in cases {
        let (answer, verdict) = meet(&client, &server);
        let Some(Answer::AcceptTcp(Some(reason))) = answer else { panic!("{answer:?}") };
        assert_eq!(reason.to_string(), at_server);
        let Ok(Verdict::Tcp(Some(reason))) = verdict else { panic!("{verdict:?}") };
        assert_eq!(reason.to_string(), at_client);
    }
}

#[test]
fn required_ucx_never_falls_back() {
    let required = |ucx| side(Policy::UcxRequired, ucx);
    let cases = [
        (required(missing()), side(Policy::Auto, ok()), "no ucx library on this side: libucp.so.0 not found"),
        (required(ok()), side(Policy::Auto, off()), "the peer has no ucx: switched off: UCRPC_TRANSPORT=tcp"),
        (required(ok()), side(Policy::TcpOnly, ok()), "the peer has no ucx: switched off: the policy is tcp only"),
        (required(ok()), side(Policy::Auto, Ok(info((1, 14, 1), 7))), "ucx versions differ: 1.13.1 here, 1.14.1 there"),
        (required(ok()), side(Policy::Auto, Ok(info((1, 13, 1), 8))), "ucx settings differ: seg=7"),
        (side(Policy::Auto, missing()), required(ok()), "no ucx library on this side: libucp.so.0 not found"),
    ];
    for (client, server, expected) in cases {
        let (kind, text) = error_of(meet(&client, &server).1);
        assert_eq!(kind, ErrorKind::NoUcx);
        assert!(text.contains(expected), "{text:?} lacks {expected:?}");
    }
}

#[test]
fn sides_without_a_common_key_use_tcp() {
    let auto = || side(Policy::Auto, ok());
    let (keyless, other) = (with(auto(), |it| it.key = None), with(auto(), |it| it.key = key(2)));
    let open = |side: Side| with(side, |it| it.open = true);
    for (client, server) in [
        (&keyless, &auto()),
        (&auto(), &keyless),
        (&keyless, &keyless),
        (&other, &auto()),
        (&open(keyless.clone()), &auto()),
    ] {
        let (answer, verdict) = meet(client, server);
        assert_eq!(answer, Some(Answer::AcceptTcp(Some(no_common_key()))));
        assert_eq!(verdict, Ok(Verdict::Tcp(Some(no_common_key()))));
    }
    let (answer, verdict) = meet(&open(keyless.clone()), &open(other));
    assert_eq!(answer, Some(Answer::Challenge(Lanes::Rdma, Trust::Open)));
    std::assert_matches!(verdict, Ok(Verdict::TryUcx(_)));
    let required = with(side(Policy::UcxRequired, ok()), |it| it.key = None);
    assert_eq!(error_of(meet(&required, &auto()).1).0, ErrorKind::NoUcx);
}

#[test]
fn both_sides_use_the_same_ucx_transports() {
    let all = |policy| with(side(policy, ok()), |it| it.lanes.all = true);
    let only_all = |policy| with(all(policy), |it| it.lanes.rdma = false);
    for (client, server, lanes) in [
        (all(Policy::UcxRequired), all(Policy::UcxRequired), Some(Lanes::All)),
        (all(Policy::UcxRequired), side(Policy::Auto, ok()), Some(Lanes::Rdma)),
        (side(Policy::Auto, ok()), all(Policy::UcxRequired), Some(Lanes::Rdma)),
        (only_all(Policy::Auto), side(Policy::Auto, ok()), None),
    ] {
        let (answer, _) = meet(&client, &server);
        let chosen = match &answer {
            Some(Answer::Challenge(lanes, _)) => Some(*lanes),
            _ => None,
        };
        assert_eq!(chosen, lanes, "{answer:?}");
    }
}

#[test]
fn a_client_refuses_a_challenge_that_does_not_match_its_offer() {
    let client = side(Policy::Auto, ok());
    let challenge = Challenge { nonce: [0; auth::LEN], lanes: Lanes::Rdma, open: false };
    assert!(accept_challenge(&client.local, &challenge).is_ok());
    for bad in [Challenge { lanes: Lanes::All, ..challenge.clone() }, Challenge { open: true, ..challenge.clone() }] {
        assert_eq!(accept_challenge(&client.local, &bad).expect_err("not offered").kind(), ErrorKind::Protocol);
    }
    for none in [side(Policy::Auto, missing()), side(Policy::TcpOnly, ok())] {
        assert!(accept_challenge(&none.local, &challenge).is_err());
    }
}

#[test]
fn missing_features_and_zero_limits_are_refused() {
    let mut client = side(Policy::Auto, ok());
    let server = side(Policy::Auto, ok());
    client.local.supported_features = 0b10;
    let (kind, text) = error_of(meet(&client, &server).1);
    assert_eq!(kind, ErrorKind::Version);
    assert!(text.contains("the client does not support shared memory, which the server requires"), "{text}");
    client.local.supported_features = u64::MAX;
    client.local.required_features = 1 << 63;
    let (kind, text) = error_of(meet(&client, &server).1);
    assert_eq!(kind, ErrorKind::Version);
    assert!(text.contains("the server does not support features 0x8000000000000000"), "{text}");
    client.local.required_features = 0;
    for spoil in [
        (|it| it.max_message = 0) as fn(&mut Local),
        |it| it.max_message = u64::MAX,
        |it| it.max_head = 0,
        |it| it.credit.messages = 0,
        |it| it.credit.bytes = 0,
    ] {
        let mut odd = client.clone();
        spoil(&mut odd.local);
        assert_eq!(error_of(meet(&odd, &server).1).0, ErrorKind::Limit);
        assert_eq!(
            error_of(
                meet(&client, &{
                    let mut odd = server.clone();
                    spoil(&mut odd.local);
                    odd
                })
                .1
            )
            .0,
            ErrorKind::Protocol
        );
    }
}

#[test]
fn a_client_checks_the_answer_of_the_server() {
    let ours = info((1, 13, 1), 7);
    let (auto, required) = (side(Policy::Auto, ok()).local, side(Policy::UcxRequired, ok()).local);
    let accept = auto.accept_ucx(ours.clone(), 0, 0, 0);
    assert_eq!(error_of(judge(&side(Policy::TcpOnly, ok()).local, None, &accept)).0, ErrorKind::Protocol);
    assert_eq!(error_of(judge(&auto, None, &accept)).0, ErrorKind::Protocol);
    let accept = auto.accept_ucx(info((1, 20, 0), 7), 0, 0, 0);
    let verdict = judge(&auto, Some(&ours), &accept);
    std::assert_matches!(verdict, Ok(Verdict::Decline(FallbackReason::VersionMismatch { .. })));
    assert_eq!(error_of(judge(&required, Some(&ours), &accept)).0, ErrorKind::NoUcx);
    let accept = auto.accept_tcp(None, 0, 0);
    let verdict = judge(&auto, None, &accept);
    std::assert_matches!(verdict, Ok(Verdict::Tcp(Some(FallbackReason::PeerHasNone(_)))));
    assert_eq!(error_of(judge(&required, None, &accept)).0, ErrorKind::NoUcx);
}

#[test]
fn reject_codes_round_trip() {
    for code in 1..=6 {
        assert_eq!(RejectCode::from_wire(code).to_wire(), code);
    }
    assert_eq!(RejectCode::from_wire(999), RejectCode::Refused);
    assert_eq!(reject_error(2, "x").kind(), ErrorKind::Version);
}

fn reasons() -> impl Strategy<Value = FallbackReason> {
    let text = "[ -~]{0,120}";
    prop_oneof![
        text.prop_map(|t| FallbackReason::Disabled(t.into())),
        text.prop_map(|t| FallbackReason::NoLibrary(t.into())),
        text.prop_map(|t| FallbackReason::PeerHasNone(format!("{}{t}", "no library: ").into())),
        text.prop_map(|t| FallbackReason::PeerHasNone(format!("{}{t}", "switched off: ").into())),
        (text, text).prop_map(|(ours, theirs)| FallbackReason::VersionMismatch { ours, theirs }),
        (text, text).prop_map(|(ours, theirs)| FallbackReason::SettingsMismatch { ours, theirs }),
        text.prop_map(|t| FallbackReason::Unreachable(t.into())),
        any::<u64>().prop_map(FallbackReason::ProofTimedOut),
        text.prop_map(|t| FallbackReason::Failed(t.into())),
        text.prop_map(|t| FallbackReason::NoDevice(t.into())),
        text.prop_map(|t| FallbackReason::Untrusted(t.into())),
    ]
}

proptest! {
    /// Converting a reason to the other side's point of view and back does not change it.
    #[test]
    fn mirroring_twice_changes_nothing(reason in reasons()) {
        prop_assert_eq!(mirror(&mirror(&reason)), reason);
    }

    #[test]
    fn any_code_and_text_is_a_reason(code in 0u16..12, text in "\\PC{0,700}|[\\n0-9]{0,20}") {
        let reason = from_wire(code, &text);
        prop_assert!(!reason.to_string().is_empty());
        prop_assert!(to_wire(&reason).1.len() <= MAX_TEXT);
        let _ = mirror(&reason);
    }
}

#[test]
fn rails_must_agree_unless_a_side_does_not_name_them() {
    let with = |rails: &str| UcxInfo { settings: format!("ucx=1.13{rails} lanes=all"), ..info((1, 13, 1), 7) };
    let (two, four, released) = (with(" MAX_RNDV_RAILS=2"), with(" MAX_RNDV_RAILS=4"), with(""));
    std::assert_matches!(compatible(&two, &four), Err(FallbackReason::SettingsMismatch { .. }));
    assert!(
        compatible(&four, &four).is_ok() && compatible(&four, &released).is_ok() && compatible(&released, &two).is_ok()
    );
}
