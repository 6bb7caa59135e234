//! Everything that an NBD client sends on one connection.

use super::nbd_wire::{self as wire, Action, Export, Next, Operation, Terms};

const EXPORT: Export = Export { name: "demo", size: 1 << 30 };

/// Answers to options are well formed, and each request that would run is inside the disk and the limits. Returns how
/// many requests would run.
pub fn session(mut bytes: &[u8]) -> usize {
    let Some(terms) = handshake(&mut bytes) else { return 0 };
    assert!(terms.is_structured || !terms.has_allocation);
    let mut runs = 0;
    while let Some(header) = take(&mut bytes) {
        let Ok(request) = wire::parse_request(header, EXPORT.size, terms) else { break };
        assert_eq!(request.reply_header(0, 0)[8..16], header[8..16]);
        assert_eq!(request.payload, if header[6..8] == [0, 1] { request.len } else { 0 });
        let Some(rest) = bytes.get(request.payload as usize..) else { break };
        bytes = rest;
        match request.action {
            Action::Run(operation) => {
                assert!(request.len > 0 && u128::from(request.offset) + u128::from(request.len) <= EXPORT.size.into());
                assert!(request.len <= wire::MAX_PAYLOAD || !matches!(operation, Operation::Read | Operation::Write));
                if let Operation::Map(most) = operation {
                    assert!(terms.has_allocation && (1..=wire::MAX_EXTENTS).contains(&most));
                }
                runs += 1;
            }
            Action::Reply(error) => assert!([0, wire::EINVAL, wire::ENOSPC].contains(&error)),
            Action::Flush => assert_eq!(header[6..8], [0, 3]),
            Action::Disconnect => break,
        }
    }
    runs
}

fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(first)
}

fn handshake(bytes: &mut &[u8]) -> Option<Terms> {
    let mut terms = Terms::default();
    let padding = wire::parse_client_flags(u32::from_be_bytes(*take(bytes)?)).ok()?;
    loop {
        let (option, len) = wire::parse_option(take(bytes)?).ok()?;
        assert!(len <= wire::MAX_OPTION_LEN as usize);
        let (data, rest) = bytes.split_at_checked(len)?;
        *bytes = rest;
        let for_the_log = |error: &std::io::Error| {
            let text = error.to_string();
            assert!(text.len() < 400 && !text.contains(char::is_control), "{text:?}");
        };
        let (answer, next) = EXPORT.answer(option, data, padding, &mut terms).inspect_err(for_the_log).ok()?;
        if option == 1 {
            assert_eq!(answer.len(), if padding { 134 } else { 10 });
        } else {
            assert!(ends_in_success(option, &answer) || next == Next::Option);
        }
        match next {
            Next::Option => {}
            Next::Transmission => return Some(terms),
            Next::Close => return None,
        }
    }
}

/// Each reply repeats the option's number, and only the last one is an acknowledgement or an error.
fn ends_in_success(option: u32, mut answer: &[u8]) -> bool {
    loop {
        let [_, _, repeated, kind, len] = [(); 5].map(|()| u32::from_be_bytes(*take(&mut answer).unwrap()));
        answer = &answer[len as usize..];
        assert_eq!((repeated, answer.is_empty()), (option, kind == 1 || kind >> 31 == 1));
        if answer.is_empty() {
            return kind == 1;
        }
    }
}
