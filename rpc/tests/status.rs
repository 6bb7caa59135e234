//! Codes and statuses, deadlines, metadata.

use std::collections::HashSet;
use std::error::Error as _;
use std::io;
use std::time::{Duration, Instant};

use ucrpc_rpc::call::{Deadline, Inherited, Metadata};
use ucrpc_rpc::{Code, GrpcCode, Origin, Status};
use ucrpc_transport::ErrorKind;

#[test]
fn codes_have_brpcs_numbers() {
    // Copied from the table of the format, not from the code.
    let table = [
        (1001, Code::ENOSERVICE),
        (1002, Code::ENOMETHOD),
        (1003, Code::EREQUEST),
        (1004, Code::ERPCAUTH),
        (1005, Code::ETOOMANYFAILS),
        (1007, Code::EBACKUPREQUEST),
        (1008, Code::ERPCTIMEDOUT),
        (1009, Code::EFAILEDSOCKET),
        (1010, Code::EHTTP),
        (1011, Code::EOVERCROWDED),
        (1014, Code::EEOF),
        (1016, Code::ESSL),
        (1018, Code::EREJECT),
        (2001, Code::EINTERNAL),
        (2002, Code::ERESPONSE),
        (2003, Code::ELOGOFF),
        (2004, Code::ELIMIT),
        (2005, Code::ECLOSE),
        (3001, Code::ERDMA),
        (3002, Code::ERDMAMEM),
        (125, Code::ECANCELED),
    ];
    for (number, code) in table {
        assert_eq!(code.to_wire(), number);
        assert_eq!(Code::from_wire(number), code);
        assert!(code.name().is_some());
    }
    let numbers: HashSet<_> = Code::ALL.iter().map(|code| code.to_wire()).collect();
    assert_eq!(numbers.len(), Code::ALL.len(), "no number twice");
    assert!(Code::ELOGOFF.is_retryable() && !Code::ERPCTIMEDOUT.is_retryable() && !Code::EREQUEST.is_retryable());
    for code in Code::ALL {
        let text = code.to_string();
        assert!(text.starts_with(char::is_lowercase) && !text.ends_with('.'), "{text}");
    }
}

#[test]
fn unknown_codes_are_kept() {
    let status = Status::from_wire(-77, b"odd").unwrap();
    assert_eq!((status.code().to_wire(), status.message()), (-77, "odd"));
    assert_eq!(status.to_string(), "error -77: odd");
    assert_eq!(format!("{:?} {:?}", status.code(), Code::ELIMIT), "Code(-77) ELIMIT(2004)");
    assert!(!status.is_retryable());
    assert_eq!(Status::from_wire(0, b"text of a success"), None);
    assert_eq!(Status::new(Code::OK, "no").code(), Code::EINTERNAL);
    assert_eq!(Status::from(Code::ELIMIT).to_string(), "server is at its limit");
    assert_eq!(Status::new(Code::ELIMIT, "50 calls").to_string(), "server is at its limit: 50 calls");
    assert!(size_of::<Status>() <= 40, "small enough to be moved about");
}

#[test]
fn each_constructor_has_grpcs_number() {
    // In the order of google/rpc/code.proto, from 1 on.
    let all: [fn(&'static str) -> Status; 16] = [
        Status::cancelled,
        Status::unknown,
        Status::invalid_argument,
        Status::deadline_exceeded,
        Status::not_found,
        Status::already_exists,
        Status::permission_denied,
        Status::resource_exhausted,
        Status::failed_precondition,
        Status::aborted,
        Status::out_of_range,
        Status::unimplemented,
        Status::internal,
        Status::unavailable,
        Status::data_loss,
        Status::unauthenticated,
    ];
    assert_eq!(all.map(|new| new("text").kind() as usize), std::array::from_fn(|at| at + 1));
    assert_eq!(Status::from(Code::ECONNRESET).kind(), GrpcCode::Unavailable);
    assert_eq!(Status::from(Code::from_wire(4242)).kind(), GrpcCode::Internal);
    let other_code = Status::not_found("").with_all_metadata(Status::aborted("").metadata().clone());
    assert_eq!(other_code.kind(), GrpcCode::NotFound);
}

#[test]
fn details_have_the_bytes_of_googles_status() {
    let delay = prost_types::Duration { seconds: 5, nanos: 0 };
    let status = Status::aborted("no").with_detail(&delay);
    let expected = b"\x08\x0a\x12\x02no\x1a\x32\x0a\x2ctype.googleapis.com/google.protobuf.Duration\x12\x02\x08\x05";
    assert_eq!(status.metadata().get_bytes("grpc-status-details-bin").unwrap(), &expected[..]);
    assert_eq!(status.detail::<prost_types::Timestamp>(), None);

    let status = status.with_detail(&"second".to_owned()).with_detail(&vec![0_u8; Metadata::MAX_ENTRY]);
    assert_eq!((status.detail(), status.detail()), (Some(delay), Some("second".to_owned())));
    assert_eq!(status.detail::<Vec<u8>>(), None, "it is too long");
    let omitted = status.clone().with_metadata("long", vec![0; Metadata::MAX_ENTRY]);
    assert_eq!(omitted.metadata().get("ucrpc-omitted"), Some("google.protobuf.BytesValue,long"));
    assert_eq!(Status::aborted("x".repeat(Metadata::MAX_ENTRY)).with_detail(&delay).detail(), Some(delay));
    let damaged = status.with_metadata("grpc-status-details-bin", &expected[..20]);
    assert_eq!(damaged.detail::<prost_types::Duration>(), None);
}

#[test]
fn an_io_error_keeps_its_text_to_itself() {
    let read = || -> Result<(), Status> { Err(io::Error::other("/etc/secret is missing"))? };
    let status = read().unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::EINTERNAL, "an input/output error"));
    assert!(!status.to_string().contains("secret"));
    assert!(status.source().unwrap().to_string().contains("secret"), "but the log has it");
}

#[test]
fn transport_errors_say_which_side_failed() {
    let of = |kind| Status::from(ucrpc_transport::Error::new(kind, "text"));
    let (refused, invalid) = (of(ErrorKind::Refused), of(ErrorKind::Invalid));
    assert_eq!((refused.code(), refused.origin()), (Code::ECONNREFUSED, Origin::Connection));
    assert_eq!((invalid.code(), invalid.origin()), (Code::EINVAL, Origin::Local));
}

#[test]
fn deadlines_travel_as_remaining_milliseconds() {
    let now = Instant::now();
    let after = |micros| Deadline::after(now, Duration::from_micros(micros)).to_wire(now);
    assert_eq!(after(1), Ok(Some(1)), "rounded up, zero would mean none");
    assert_eq!(after(1000), Ok(Some(1)));
    assert_eq!(after(1001), Ok(Some(2)));
    assert!(after(0).is_err());
    assert_eq!(after(i32::MAX as u64 * 1000), Ok(Some(i32::MAX)));
    assert_eq!(after(i32::MAX as u64 * 1000 + 1), Ok(None), "a shorter one would end the call early");
    assert_eq!(Deadline::NEVER.to_wire(now), Ok(None));
    assert_eq!(Deadline::after(now, Duration::MAX), Deadline::NEVER);
    for none in [None, Some(0), Some(-1), Some(i32::MIN)] {
        assert_eq!(Deadline::from_wire(none, now), Deadline::NEVER);
    }
    let second = Deadline::from_wire(Some(1000), now);
    assert_eq!(second.remaining(now), Some(Duration::from_secs(1)));
    assert!(!second.is_expired(now) && second.is_expired(now + Duration::from_secs(1)));
    assert_eq!(second.remaining(now + Duration::from_secs(9)), Some(Duration::ZERO));
    assert_eq!(second.min(Deadline::NEVER), second);
    assert_eq!(second.min(Deadline::at(now)), Deadline::at(now));
}

#[test]
fn inherited_values_are_restored_even_after_a_panic() {
    let outer = Inherited { log_id: Some(1), ..Inherited::NONE };
    let inner = Inherited { log_id: Some(2), ..Inherited::NONE };
    outer.enter(|| {
        inner.enter(|| assert_eq!(Inherited::current(), inner));
        assert_eq!(Inherited::current(), outer);
        let panicked = std::panic::catch_unwind(|| inner.enter(|| panic!("on purpose")));
        assert!(panicked.is_err());
        assert_eq!(Inherited::current(), outer);
    });
    assert_eq!(Inherited::current(), Inherited::NONE);
}

#[test]
fn metadata_keeps_one_value_for_each_key() {
    let mut metadata = Metadata::new();
    metadata.insert("a", "1").unwrap();
    metadata.insert("b", vec![0xff]).unwrap();
    metadata.insert("a", "2").unwrap();
    assert_eq!((metadata.len(), metadata.get("a"), metadata.get("b")), (2, Some("2"), None));
    assert_eq!(&metadata.get_bytes("b").unwrap()[..], [0xff]);
    assert!(metadata.insert("long", vec![0; Metadata::MAX_ENTRY]).is_err());
    assert_eq!(metadata.len(), 2);
    assert_eq!(Metadata::from(metadata.as_user_fields()), metadata);
}

#[test]
fn a_full_region_is_a_limit_and_no_long_message() {
    let region = ucrpc_transport::MemoryRegion::new(4096).unwrap();
    let _all = region.try_alloc(4096).unwrap();
    assert_eq!(Status::from(region.try_alloc(1).unwrap_err()).code(), Code::ELIMIT);
}
