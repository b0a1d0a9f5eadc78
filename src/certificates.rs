//! Who this node is to others, and who they have to be: TLS for clients, operators and the links
//! between nodes.
//!
//! All nodes of a cluster have certificates of one authority. A client makes sure by it that it has
//! reached a node. A node that opens a link to another makes sure that the other has the address it
//! means to reach, and the other that a certificate of the authority is shown at all. So the
//! authority must give certificates to nodes only.
//!
//! Files are read at the start: a node that gets a new certificate is restarted.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
};
use sockets::encryption::{authorities, certificates, provider};

use crate::net::protection::Protection;

/// The files that certificates are read from.
#[derive(Clone, Copy, Debug)]
pub struct Files<'a> {
    /// The node's certificate, and those that lead from it to the authority's, if any do.
    pub certificate: &'a Path,
    /// Its private key.
    pub key: &'a Path,
    /// The certificate of the authority.
    pub authority: &'a Path,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// What this node shows.
    chain: Vec<CertificateDer<'static>>,
    /// When other nodes or clients cease to trust that, in seconds since the epoch.
    pub expires_unix_s: Option<u64>,
    /// For clients and operators that connect.
    pub for_clients: Arc<ServerConfig>,
    /// For nodes that connect.
    pub for_nodes: Arc<ServerConfig>,
    /// For connections to other nodes.
    pub to_nodes: Arc<ClientConfig>,
    /// Whether who does not encrypt is let in nevertheless.
    pub are_optional: bool,
}

impl PartialEq for Certificates {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain && self.are_optional == other.are_optional
    }
}

impl Eq for Certificates {}

impl Certificates {
    /// Reads them, and makes sure that nodes with such certificates will trust each other.
    ///
    /// # Errors
    /// Which file is not what it should be, or why this node would not trust one like itself at
    /// `address`.
    pub fn read(files: Files<'_>, address: IpAddr, are_optional: bool) -> Result<Self, String> {
        let named = |path: &Path, error: String| format!("{}: {error}", path.display());
        let chain = certificates(files.certificate);
        let chain = chain.map_err(|error| named(files.certificate, error))?;
        let key = PrivateKeyDer::from_pem_file(files.key);
        let key = key.map_err(|error| named(files.key, error.to_string()))?;
        let roots = authorities(files.authority);
        let roots = Arc::new(roots.map_err(|error| named(files.authority, error))?);
        let of_key = |error: rustls::Error| named(files.key, error.to_string());
        let text = |error: rustls::Error| error.to_string();

        let server = || ServerConfig::builder_with_provider(provider());
        let for_clients = server().with_safe_default_protocol_versions().map_err(text)?;
        let for_clients = for_clients.with_no_client_auth();
        let for_clients =
            for_clients.with_single_cert(chain.clone(), key.clone_key()).map_err(of_key)?;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let verifier = verifier.map_err(|error| named(files.authority, error.to_string()))?;
        let expires_unix_s =
            [expiry(&*verifier, &chain), authority_expiry(files.authority, &chain)];
        let expires_unix_s = expires_unix_s.into_iter().flatten().min();
        let for_nodes = server().with_safe_default_protocol_versions().map_err(text)?;
        let for_nodes = for_nodes.with_client_cert_verifier(verifier);
        let for_nodes =
            for_nodes.with_single_cert(chain.clone(), key.clone_key()).map_err(of_key)?;
        let to_nodes = ClientConfig::builder_with_provider(provider());
        let to_nodes = to_nodes.with_safe_default_protocol_versions().map_err(text)?;
        let to_nodes = to_nodes.with_root_certificates(roots);
        let to_nodes = to_nodes.with_client_auth_cert(chain.clone(), key).map_err(of_key)?;
        let certificates = Certificates {
            chain,
            expires_unix_s,
            for_clients: Arc::new(for_clients),
            for_nodes: Arc::new(for_nodes),
            to_nodes: Arc::new(to_nodes),
            are_optional,
        };
        certificates.shake_hands(address).map_err(|error| named(files.certificate, error))?;
        Ok(certificates)
    }

    /// What protects the connection of a client.
    pub fn expect_client(&self) -> Protection {
        let config = self.for_clients.clone();
        Protection::Expected { config, is_optional: self.are_optional }
    }

    /// What protects a connection that another node has opened.
    pub fn expect_node(&self) -> Protection {
        let config = self.for_nodes.clone();
        Protection::Expected { config, is_optional: self.are_optional }
    }

    /// What protects a connection to the node at `address`.
    ///
    /// # Errors
    /// If the configuration makes no sense.
    pub fn towards(&self, address: IpAddr) -> io::Result<Protection> {
        Protection::towards(self.to_nodes.clone(), address.into())
    }

    /// Lets two nodes with these certificates meet, the second of which has this address.
    fn shake_hands(&self, address: IpAddr) -> Result<(), String> {
        /// More steps than any handshake has.
        const STEPS_MAX: usize = 10;
        let name = ServerName::from(address);
        let client = ClientConnection::new(self.to_nodes.clone(), name);
        let mut client = client.map_err(|error| error.to_string())?;
        let server = ServerConnection::new(self.for_nodes.clone());
        let mut server = server.map_err(|error| error.to_string())?;
        let refused = |error: &dyn std::fmt::Display| {
            format!("another node would not trust this one at {address}: {error}")
        };
        for _ in 0..STEPS_MAX {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).map_err(|error| refused(&error))?;
            }
            while !bytes.is_empty() {
                let count = server.read_tls(&mut &bytes[..]).map_err(|error| refused(&error))?;
                bytes.drain(..count);
                server.process_new_packets().map_err(|error| refused(&error))?;
            }
            while server.wants_write() {
                server.write_tls(&mut bytes).map_err(|error| refused(&error))?;
            }
            while !bytes.is_empty() {
                let count = client.read_tls(&mut &bytes[..]).map_err(|error| refused(&error))?;
                bytes.drain(..count);
                client.process_new_packets().map_err(|error| refused(&error))?;
            }
            if !client.is_handshaking() && !server.is_handshaking() {
                return Ok(());
            }
        }
        Err(refused(&"the handshake does not end"))
    }
}

/// The latest end of those authorities in a file that `chain` leads to. Nodes do not look at that,
/// and most clients do.
fn authority_expiry(file: &Path, chain: &[CertificateDer<'_>]) -> Option<u64> {
    let (own, others) = chain.split_first()?;
    let end_of = |authority: CertificateDer<'static>| {
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone()).ok()?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
        let verifier = verifier.build().ok()?;
        verifier.verify_client_cert(own, others, UnixTime::now()).ok()?;
        expiry(&*verifier, &[authority])
    };
    certificates(file).ok()?.into_iter().filter_map(end_of).max()
}

/// The earliest end of a certificate in `chain`. A verifier names the end of the first that it
/// finds to be over, so that none has to be taken apart here.
fn expiry(verifier: &dyn ClientCertVerifier, chain: &[CertificateDer<'_>]) -> Option<u64> {
    /// In the year 10,000, when all are.
    const NEVER_UNIX_S: u64 = 253_402_300_800;
    let (own, others) = chain.split_first()?;
    let end_before = |&unix_s: &u64| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(unix_s));
        match verifier.verify_client_cert(own, others, time) {
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after,
                ..
            })) => Some(not_after.as_secs()),
            _ => None,
        }
    };
    std::iter::successors(end_before(&NEVER_UNIX_S), end_before).take(chain.len()).last()
}

#[cfg(test)]
pub mod tests {
    use std::net::Ipv4Addr;
    use std::path::PathBuf;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// Writes the certificate and the key of a node with this address, and those of an authority.
    pub fn write(directory: &Path, address: IpAddr) -> [PathBuf; 3] {
        write_with_authority_until(directory, address, 2200)
    }

    fn write_with_authority_until(directory: &Path, address: IpAddr, year: i32) -> [PathBuf; 3] {
        let mut authority = CertificateParams::new(Vec::new()).expect("parameters");
        authority.not_after = rcgen::date_time_ymd(year, 1, 1);
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().expect("a key");
        let root = authority.self_signed(&authority_key).expect("a certificate");
        let issuer = Issuer::new(authority, authority_key);
        let mut node = CertificateParams::new(vec![address.to_string()]).expect("parameters");
        node.not_after = rcgen::date_time_ymd(2100, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = node.signed_by(&key, &issuer).expect("a certificate");
        let files = [
            ("node.crt", certificate.pem()),
            ("node.key", key.serialize_pem()),
            ("authority.crt", root.pem()),
        ];
        files.map(|(name, text)| {
            let path = directory.join(name);
            std::fs::write(&path, text).expect("written");
            path
        })
    }

    #[test]
    fn files_that_other_nodes_would_not_trust_are_refused_at_the_start() {
        let here = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let [certificate, key, authority] = &write(ours.path(), here);
        let [_, other_key, other_authority] = &write(theirs.path(), here);
        let read = |certificate: &Path, key: &Path, authority: &Path, address| {
            Certificates::read(Files { certificate, key, authority }, address, false)
        };
        let sound = read(certificate, key, authority, here).expect("trusted");
        assert_eq!(sound.expires_unix_s, Some(4_102_444_800), "its end is known");
        let there = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
        for (outcome, file, reason) in [
            (read(certificate, key, authority, there), certificate, "at 127.0.0.2"),
            (read(certificate, key, other_authority, here), certificate, "would not trust"),
            (read(certificate, other_key, authority, here), other_key, ""),
            (read(key, key, authority, here), key, "no certificate"),
            (read(certificate, certificate, authority, here), certificate, ""),
        ] {
            let error = outcome.expect_err("refused");
            assert!(
                error.starts_with(&*file.to_string_lossy()) && error.contains(reason),
                "{error}"
            );
        }
    }

    #[test]
    fn trust_ends_with_the_authority_that_has_given_the_certificate() {
        let here = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let directories = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
        let written = [(0, 2080), (1, 2090), (2, 2095)]
            .map(|(place, year)| write_with_authority_until(directories[place].path(), here, year));
        let all = written.each_ref().map(|files| std::fs::read(&files[2]).expect("read"));
        let [certificate, key, authority] = &written[1];
        std::fs::write(authority, all.concat()).expect("written");
        let read = Certificates::read(Files { certificate, key, authority }, here, false);
        assert_eq!(read.expect("trusted").expires_unix_s, Some(3_786_912_000));
    }
}
