//! Lists of servers, and the answers of name services.

use ucrpc_rpc::cluster::{MAX_SERVERS, parse_list};

/// Each entry that was read can be written and read again. Returns how many there are.
pub fn server_list(bytes: &[u8]) -> usize {
    let list = parse_list(bytes).unwrap_or_default();
    assert!(list.len() <= MAX_SERVERS);
    for entry in &list {
        assert!(entry.partition().is_none_or(|(index, of)| index < of) && !entry.tag.contains(char::is_control));
        let text = format!("{} {}", entry.address, entry.tag);
        assert!(text.len() > 4096 || text.parse().as_ref() == Ok(entry), "{text:?}");
    }
    list.len()
}

/// No parser of etcd, Consul, Nacos or their names panics. Returns how many servers they found.
pub fn name_service(bytes: &[u8]) -> usize {
    ucrpc_names::__private::parse_with_all(bytes)
}
