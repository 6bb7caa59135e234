//! Finds certificates and keys in files, as tools and people leave them.
//!
//! rustls reads only markers that have a line to themselves. So this module finds the blocks, and rustls decodes them.

use std::fmt::Display;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::der::{self, INTEGER, OID, SEQUENCE};
use crate::{Error, ErrorKind, Result};

const BEGIN: &str = "-----BEGIN ";

/// The object identifiers of `serverAuth`, `clientAuth` and `anyExtendedKeyUsage`.
const SERVER_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x01";
const CLIENT_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x02";
const ANY_USE: &[u8] = b"\x55\x1d\x25\x00";

/// The contents of a file, and its name for errors. No error quotes the file, because it may have a key.
#[derive(PartialEq)]
pub(super) struct Pem {
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

struct Block {
    label: String,
    /// The line of its first marker, counted from 1.
    line: usize,
    /// The marker begins its line. Other programs skip the other blocks, so a fault in one of those is only worth a warning.
    is_plain: bool,
    is_encrypted: bool,
    /// `None` if it is cut off or damaged.
    der: Option<Vec<u8>>,
}

/// A certificate of a file.
pub(super) struct Listed {
    pub(super) der: CertificateDer<'static>,
    /// Where it is, for errors.
    pub(super) place: String,
    /// A fault in it makes the whole file unusable.
    pub(super) is_required: bool,
    /// As an authority, it may sign the certificates of servers, and those of clients.
    pub(super) signs: [bool; 2],
}

impl Pem {
    fn blocks(&self) -> Vec<Block> {
        // PEM is ASCII, so this drops byte-order marks and decodes UTF-16, also in a bundle of several encodings.
        let text: String = self.bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|b| char::from(*b)).collect();
        let (mut pieces, mut blocks) = (text.split(BEGIN), Vec::new());
        let (mut before, mut line) = (pieces.next().unwrap_or_default(), 1);
        for piece in pieces {
            line += before.matches('\n').count();
            let indent = std::mem::replace(&mut before, piece).rsplit(['\n', '\r']).next().unwrap_or_default();
            // A block may follow another one on its line, or be a value of YAML or JSON. One in a comment does not count.
            let lead = indent.trim_end();
            let is_value = ["-", "\\n", "\"", "'", ":", "="].iter().any(|end| lead.ends_with(end));
            let Some((label, rest)) = piece.split_once("-----") else { continue };
            if lead.is_empty() || is_value && !lead.contains('#') {
                let body = rest.split_once(&format!("-----END {label}-----")).map(|(body, _)| body);
                let is_encrypted = label.starts_with("ENCRYPTED") || rest.contains("Proc-Type: 4,ENCRYPTED");
                let (label, is_plain) = (label.to_owned(), indent.is_empty());
                blocks.push(Block { label, line, is_plain, is_encrypted, der: body.and_then(decode) });
            }
        }
        blocks
    }

    /// The certificates in the file's order. `notes` gets the reasons why others were skipped.
    pub(super) fn certificates(&self, notes: &mut Vec<String>) -> Result<Vec<Listed>> {
        let (name, blocks, mut all) = (&self.name, self.blocks(), Vec::new());
        let labels = ["CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"];
        for block in blocks.iter().filter(|block| labels.contains(&&*block.label)) {
            let place = format!("the certificate in {name} at line {}", block.line);
            let is_required = block.is_plain && block.label == labels[0];
            match &block.der {
                Some(der) => all.push(Listed::new(der, block.label == labels[2], place, is_required)),
                None => {
                    let fault = format!("{place} is cut off, or is not valid PEM: copy it again");
                    if is_required { return Err(invalid(fault)) } else { notes.push(fault) }
                }
            }
        }
        if blocks.is_empty() && der::fields(&self.bytes).map(|(tag, _)| tag).eq([SEQUENCE, SEQUENCE, 0x03]) {
            all.push(Listed::new(&self.bytes, false, format!("the certificate in {name}"), true));
        }
        if !all.is_empty() {
            return Ok(all);
        }
        let has = |part: &str| blocks.iter().any(|block| block.label.contains(part));
        let remedy = match self.container() {
            Some(remedy) => remedy,
            None if has("REQUEST") => "it is a request for one, which an authority has to sign",
            None if has("PKCS") => "it is PKCS #7: convert it with `openssl pkcs7 -print_certs`",
            None if has("KEY") => "it has a key: check the order of the arguments",
            None => notes.last().map_or("it needs a line -----BEGIN CERTIFICATE-----", |note| note),
        };
        Err(invalid(format!("{name} has no certificate: {remedy}")))
    }

    /// The first private key.
    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>> {
        let blocks = self.blocks();
        let keys = || blocks.iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
        let key = |block: &Block| match (&*block.label, block.der.clone()?) {
            ("PRIVATE KEY", der) => Some(PrivateKeyDer::Pkcs8(der.into())),
            ("RSA PRIVATE KEY", der) => Some(PrivateKeyDer::Pkcs1(der.into())),
            ("EC PRIVATE KEY", der) => Some(PrivateKeyDer::Sec1(der.into())),
            _ => None,
        };
        let binary = || PrivateKeyDer::try_from(self.bytes.clone()).ok().filter(|_| self.container().is_none());
        let found = keys().filter(|block| block.is_plain).chain(keys()).find_map(key).or_else(binary);
        found.ok_or_else(|| {
            let is_encrypted = keys().any(|block| block.is_encrypted)
                || der::fields(&self.bytes).map(|(tag, _)| tag).eq([SEQUENCE, 0x04]);
            let remedy = match (self.container(), keys().next()) {
                (Some(remedy), _) => remedy.to_owned(),
                _ if is_encrypted => "it has a password: remove that with `openssl pkey`".to_owned(),
                (_, Some(Block { der: None, line, .. })) => {
                    format!("the one at line {line} is cut off, or is not valid PEM: copy it again")
                }
                (_, Some(_)) => {
                    "the key is not in PKCS #8, PKCS #1 or SEC1: create one with `openssl genpkey`".to_owned()
                }
                _ => "it needs a line -----BEGIN PRIVATE KEY-----: check the order of the arguments".to_owned(),
            };
            invalid(format!("{} has no private key that can be read: {remedy}", self.name))
        })
    }

    /// What to do with a file that wraps its certificates and keys in another format.
    fn container(&self) -> Option<&'static str> {
        Some(match (&self.bytes[..], der::fields(&self.bytes).next()) {
            ([0xfe, 0xed, 0xfe, 0xed, ..], _) => {
                "it is a Java key store: convert it with `keytool -importkeystore -deststoretype pkcs12` and \
                 `openssl pkcs12 -nodes`"
            }
            // Some programs write these two with an indefinite length.
            ([SEQUENCE, 0x80, INTEGER, 1, 3, ..], _) | ([SEQUENCE, ..], Some((INTEGER, [3]))) => {
                "it is PKCS #12: convert it with `openssl pkcs12 -nodes`"
            }
            ([SEQUENCE, 0x80, OID, ..], _) | ([SEQUENCE, ..], Some((OID, _))) => {
                "it is PKCS #7: convert it with `openssl pkcs7 -inform der -print_certs`"
            }
            // This is `-----BEGIN` in base64.
            (bytes, _) if bytes.trim_ascii().starts_with(b"LS0tLS1CRUdJT") => {
                "it is PEM in base64, as in a Secret of Kubernetes: decode it with `base64 -d`"
            }
            _ => return None,
        })
    }
}

impl Listed {
    /// With `has_uses`, OpenSSL has appended the uses for which it trusts and rejects the certificate.
    fn new(bytes: &[u8], has_uses: bool, place: String, is_required: bool) -> Self {
        let uses = der::split(bytes).filter(|_| has_uses).map_or(&[][..], |(.., rest)| rest);
        let lists = |tag, usage| {
            let (_, list) = der::fields(uses).find(|field| field.0 == tag)?;
            Some(der::values(list).any(|(_, oid)| oid == usage || oid == ANY_USE))
        };
        let is_damaged = !uses.is_empty() && der::split(uses).is_none();
        let signs = |usage| !is_damaged && lists(SEQUENCE, usage) != Some(false) && lists(0xa0, usage) != Some(true);
        let der = bytes[..bytes.len() - uses.len()].to_vec().into();
        Self { der, place, is_required, signs: [SERVER_AUTH, CLIENT_AUTH].map(signs) }
    }
}

/// Decodes base64 whose line breaks may have become spaces or escape sequences. rustls does that in constant time for keys.
fn decode(body: &str) -> Option<Vec<u8>> {
    let body: String = body.replace("\\n", "").replace("\\r", "").split_ascii_whitespace().collect();
    let block = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----");
    <(SectionKind, Vec<u8>)>::from_pem_slice(block.as_bytes()).ok().map(|(_, der)| der)
}

pub(super) fn invalid(text: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, text.to_string())
}
