//! How commands and nodes reach nodes, and who may call them.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ucrpc::transport::ClusterKey;
use ucrpc::{Channel, ChannelBuilder, Dispatcher, Tls};

/// A shorter token could be guessed.
const MIN_TOKEN: usize = 16;

/// The options that nodes and commands share.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Security")]
pub struct AccessOptions {
    /// A file with the token that clients must present. Other users must not be able to read it.
    #[arg(long, global = true, env = "UCBLK_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Lets tokens travel without TLS beyond loopback. Whoever can read that network can then use them.
    #[arg(long, global = true, env = "UCBLK_TRUST_NETWORK", value_parser = clap::builder::FalseyValueParser::new())]
    pub trust_network: bool,
    /// Turns TLS on. Both sides need a certificate from the authority in this file.
    #[arg(long, global = true, env = "UCBLK_TLS_CA", value_name = "FILE", requires_all = ["tls_cert", "tls_key"])]
    pub tls_ca: Option<PathBuf>,
    /// This side's certificate.
    #[arg(long, global = true, env = "UCBLK_TLS_CERT", value_name = "FILE", requires = "tls_ca")]
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate.
    #[arg(long, global = true, env = "UCBLK_TLS_KEY", value_name = "FILE", requires = "tls_ca")]
    pub tls_key: Option<PathBuf>,
}

/// What a channel to a node needs.
#[derive(Clone, Default)]
pub struct Access {
    /// The token that is presented.
    pub token: Option<Bytes>,
    /// The token may travel without TLS beyond loopback.
    pub trusts_network: bool,
    /// The certificates, with TLS.
    pub tls: Option<Tls>,
    /// The dispatcher of the channels, if they do not use ucrpc's own.
    pub dispatcher: Option<Dispatcher>,
    /// Only tests set it.
    pub adjust: Option<Adjust>,
}

/// Changes the channel to an address. Tests cut nodes off with it, because no firewall can do that to shared memory.
pub type Adjust = fn(&str, ChannelBuilder) -> ChannelBuilder;

/// Reads a token without the white space and the byte order mark that editors put around it.
pub(crate) fn read_token(path: &Path) -> Result<Bytes> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|mut file| file.read_to_end(&mut content).and(file.metadata()));
    let about = read.with_context(|| format!("cannot read the token in {}", path.display()))?;
    ensure!(
        ClusterKey::is_secret(&about),
        "other users can read or write the token in {}: run chmod 600 on it",
        path.display()
    );

    let token = content.trim_prefix(b"\xef\xbb\xbf").trim_ascii();
    ensure!(
        (MIN_TOKEN..=4096).contains(&token.len()),
        "the token in {} must have {MIN_TOKEN} to 4096 bytes",
        path.display()
    );
    Ok(Bytes::copy_from_slice(token))
}

impl Access {
    /// Reads the files that the options name.
    pub fn new(options: &AccessOptions) -> Result<Self> {
        let tls = match (&options.tls_ca, &options.tls_cert, &options.tls_key) {
            (Some(authority), Some(certificate), Some(key)) => {
                Some(Tls::from_files(certificate, key)?.trust(authority)?)
            }
            _ => None,
        };
        Ok(Self {
            token: options.token_file.as_deref().map(read_token).transpose()?,
            trusts_network: options.trust_network,
            tls,
            ..Self::default()
        })
    }

    /// The channel to a node.
    pub fn dial(&self, address: &str) -> ChannelBuilder {
        let mut channel =
            self.adjust.iter().fold(Channel::builder(address), |channel, adjust| adjust(address, channel));
        if let Some(token) = &self.token {
            channel = channel.credentials(token.clone()).trust_network(self.trusts_network);
        }
        if let Some(tls) = &self.tls {
            channel = channel.tls(tls.clone());
        }
        self.dispatcher.iter().fold(channel, |channel, dispatcher| channel.on(dispatcher))
    }
}
