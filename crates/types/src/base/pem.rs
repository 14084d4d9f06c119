//! Parses certificates and keys in PEM, also from slightly damaged files.
//!
//! The PEM library's errors contain parts of the text, which may be a key. So those errors are never passed on.

use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};

use super::text;

/// All certificates in `bytes`. Other text between them is ignored.
///
/// # Errors
/// If there is none, or one can't be read.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&lines(bytes)).collect();
    match found {
        Ok(found) if found.is_empty() => Err("it holds no certificate in PEM".to_owned()),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("it holds no certificate in PEM: {}", reason(&error))),
    }
}

/// The first private key in `bytes`.
///
/// # Errors
/// If there is none, or it can't be read.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let lines = lines(bytes);
    PrivateKeyDer::from_pem_slice(&lines).map_err(|error| {
        let is_encrypted = [&b"BEGIN ENCRYPTED PRIVATE KEY"[..], b"Proc-Type: 4,ENCRYPTED"]
            .iter()
            .any(|mark| lines.windows(mark.len()).any(|part| part == *mark));
        let reason = match error {
            _ if is_encrypted => "the key is encrypted; `openssl pkey -in KEY -out NEW` takes its password away",
            error => reason(&error),
        };
        format!("it holds no private key in PEM: {reason}")
    })
}

/// A certificate with its key. The chain should begin with the certificate; if an authority's comes first, this
/// corrects the order.
///
/// # Errors
/// If the key belongs to none of the certificates, or can't be used.
pub fn certified(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let beginning_with = |nth: usize| {
        let mut chain = chain.to_vec();
        chain[..=nth].reverse();
        CertifiedKey::from_der(chain, key.clone_key(), provider)
    };
    let first = beginning_with(0);
    match first {
        Err(rustls::Error::InconsistentKeys(_)) => {
            (1..chain.len()).find_map(|nth| beginning_with(nth).ok()).map_or(first, Ok)
        }
        first => first,
    }
}

/// The Unix time at which each certificate in `bytes` expires. Those that can't be read are left out.
pub fn expiries(bytes: &[u8]) -> impl Iterator<Item = u64> {
    // The library tells that time only in the error for an expired certificate.
    let expiry = |certificate: CertificateDer<'static>| {
        let (parsed, never) =
            (ParsedCertificate::try_from(&certificate).ok()?, UnixTime::since_unix_epoch(Duration::MAX));
        match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], never, &[]) {
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                Some(not_after.as_secs())
            }
            _ => None,
        }
    };
    certificates(bytes).unwrap_or_default().into_iter().filter_map(expiry)
}

/// The text with each section on its own lines: without a byte-order mark and indentation, and with line breaks between
/// joined sections.
fn lines(bytes: &[u8]) -> Vec<u8> {
    const JOINT: &[u8] = b"----------BEGIN ";
    let text = text::unmarked(bytes);
    let mut lines = Vec::with_capacity(text.len() + 64);
    for mut line in text.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii) {
        while let Some(at) = line.windows(JOINT.len()).position(|part| part == JOINT) {
            lines.extend_from_slice(&line[..at + 5]);
            lines.push(b'\n');
            line = &line[at + 5..];
        }
        lines.extend_from_slice(line);
        lines.push(b'\n');
    }
    lines
}

/// Describes the error without any part of the text.
fn reason(error: &pem::Error) -> &'static str {
    const ONE_LINE: &str = "it has no line breaks; each of its lines has to end with one, and not with a written \\n";
    match error {
        pem::Error::IllegalSectionStart { .. } => ONE_LINE,
        pem::Error::MissingSectionEnd { end_marker } if end_marker.contains(&b'-') => ONE_LINE,
        pem::Error::MissingSectionEnd { .. } => "its last line is missing",
        pem::Error::Base64Decode(_) => "what is between its first and last line is damaged",
        pem::Error::NoItemsFound => "there is no line that begins one",
        _ => "it can't be read",
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn the_expiry_of_each_certificate_is_found_also_of_an_authority_and_in_the_past() {
        let ending = |year, is_ca| {
            let mut params = rcgen::CertificateParams::default();
            (params.not_after, params.is_ca) = (rcgen::date_time_ymd(year, 1, 1), is_ca);
            params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate").pem()
        };
        let file =
            ending(2000, rcgen::IsCa::NoCa) + &ending(2100, rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
        assert_eq!(Vec::from_iter(expiries(file.as_bytes())), [946_684_800, 4_102_444_800]);
        assert_eq!(expiries(b"rubbish").count(), 0);
    }

    /// A certificate and its key.
    fn made() -> (String, String) {
        let pair = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        (params.self_signed(&pair).expect("a certificate").pem(), pair.serialize_pem())
    }

    #[test]
    fn nothing_of_a_key_is_in_a_message() {
        let (_, key) = made();
        let secret = key.lines().nth(1).expect("a line of the key").to_owned();
        let numbers = format!("{:?}", &secret.as_bytes()[..8]);
        let on_one_line = key.replace('\n', " ");
        for (text, words) in [
            (on_one_line.trim_end(), "has no line breaks"),
            (&on_one_line, "has no line breaks"),
            (&key.replace('\n', "\\n"), "has no line breaks"),
            (&key.replace("-----END", "----END"), "last line is missing"),
            (&key.replace(&secret, &format!("{secret}!")), "damaged"),
            (&key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "encrypted"),
            (&secret, "no line that begins"),
        ] {
            for problem in
                [private_key(text.as_bytes()).expect_err(words), certificates(text.as_bytes()).expect_err(words)]
            {
                let shows = problem.contains(&secret) || problem.contains(numbers.trim_matches(['[', ']']));
                assert!(!shows, "a part of the key is in it: {problem}");
            }
            let problem = private_key(text.as_bytes()).expect_err(words);
            assert!(problem.contains(words) && problem.contains("no private key in PEM"), "{problem}");
        }
    }

    #[test]
    fn every_certificate_is_kept_however_the_file_was_saved() {
        let [(one, key), (two, _)] = [made(), made()];
        let both = certificates(format!("{one}{two}").as_bytes()).expect("two certificates");
        assert_eq!(both.len(), 2);
        let utf16: Vec<u8> = format!("\u{feff}{one}{two}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for text in [
            format!("\u{feff}{one}{two}").into_bytes(),
            format!("{}{two}", one.trim_end()).into_bytes(),
            format!("subject=a\n\n{one}issuer=b\n{two}").replace('\n', "\r\n").into_bytes(),
            format!("{one}{key}{two}").replace("\n", "\n    ").into_bytes(),
            [&b"friendlyName: K\xf6ln\n"[..], one.as_bytes(), two.trim_end().as_bytes()].concat(),
            utf16,
        ] {
            assert_eq!(certificates(&text).as_ref(), Ok(&both), "{}", String::from_utf8_lossy(&text));
        }
        assert_eq!(private_key(format!("\u{feff}{key}").as_bytes()), private_key(key.as_bytes()));
        assert!(private_key(key.as_bytes()).is_ok());
    }

    #[test]
    fn the_certificate_of_the_key_comes_first() {
        let provider = rustls::crypto::ring::default_provider();
        let [(one, key), (two, _), (three, other)] = [made(), made(), made()];
        let key = private_key(key.as_bytes()).expect("a key");
        let der = |text: &str| certificates(text.as_bytes()).expect("certificates");
        let ordered = |text: &str| certified(&der(text), &key, &provider).map(|own| own.cert);
        assert_eq!(ordered(&[&*one, &two, &three].concat()), Ok(der(&[&*one, &two, &three].concat())));
        assert_eq!(ordered(&[&*three, &two, &one].concat()), Ok(der(&[&*one, &two, &three].concat())));
        let other = private_key(other.as_bytes()).expect("a key");
        assert!(matches!(certified(&der(&one), &other, &provider), Err(rustls::Error::InconsistentKeys(_))));
    }
}
