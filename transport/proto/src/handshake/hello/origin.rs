//! The field of a hello by which a server notices a proxy.

use super::{
    ENVELOPE,
    codec::{Fields, Writer, field},
};

/// Where one side of a socket runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// Differs between hosts, and between the network namespaces of one host.
    pub namespace: u64,
    /// The socket's peer has a loopback address or the socket's own, and the user has not allowed RDMA to bypass a proxy there.
    pub expects_neighbour: bool,
}

impl Origin {
    /// Returns true if a proxy is between the two sides. It may encrypt or check their bytes, which RDMA would bypass.
    pub fn has_proxy_to(self, peer: Self) -> bool {
        (self.expects_neighbour || peer.expects_neighbour) && self.namespace != peer.namespace
    }

    /// Adds the field to an encoded hello.
    pub fn append_to(self, hello: Vec<u8>) -> Vec<u8> {
        let mut out = Writer(hello);
        out.field(field::ORIGIN, &[&self.namespace.to_le_bytes(), &[self.expects_neighbour.into()]]);
        out.finish()
    }

    /// Reads the field of an encoded hello, if that has a valid one.
    pub fn of(hello: &[u8]) -> Option<Self> {
        let [namespace @ .., flags] = Fields::parse(hello.get(ENVELOPE..)?).ok()?.array::<9>(field::ORIGIN).ok()?;
        Some(Self { namespace: u64::from_le_bytes(namespace), expects_neighbour: flags & 1 != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::hello::{Message, Ready, encode, has_demand, with_demand};

    #[test]
    fn a_demand_leaves_the_other_fields_alone() {
        let origin = Origin { namespace: 7, expects_neighbour: true };
        let plain = origin.append_to(encode(&Message::Ready(Ready)));
        let demanding = with_demand(plain.clone());
        assert!(!has_demand(&plain) && !has_demand(&[]) && has_demand(&demanding));
        assert_eq!(Origin::of(&demanding), Some(origin));
    }

    #[test]
    fn either_side_may_see_the_proxy() {
        let plain = encode(&Message::Ready(Ready));
        assert_eq!(Origin::of(&plain), None);

        for (client, server, namespace, expected) in
            [(true, true, 1, false), (false, false, 2, false), (true, false, 2, true), (false, true, 2, true)]
        {
            let hello = Origin { namespace, expects_neighbour: client }.append_to(plain.clone());
            let client = Origin::of(&hello).expect("the field");
            assert_eq!(Origin { namespace: 1, expects_neighbour: server }.has_proxy_to(client), expected);
        }
    }
}
