//! Looks at the entries in the file of clients' authorities, before TLS trusts them.
//!
//! rustls takes any certificate for an authority, also one that may sign nothing, and one whose signatures it can't check. It ignores
//! an entry's limit on further authorities.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ECDSA_WITH_SHA512,
    OID_SIG_ED25519,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

/// What TLS can check here, for messages.
pub(super) const KEY_TYPES: &str = "RSA of 2048 to 8192 bits (not RSA-PSS), P-256, P-384 or Ed25519";

/// How many authorities may stand between the entry `der` and a client; `None` if it may sign nothing, and admits only itself.
///
/// # Errors
/// If it would admit nobody, or not all that it should. The error names it.
pub(super) fn path_length(der: &[u8]) -> Result<Option<usize>, String> {
    let (_, entry) =
        x509_parser::parse_x509_certificate(der).map_err(|error| format!("an entry can't be read: {error}"))?;
    let is_authority = may_sign(&entry);
    let flaw = if !is_known_key(entry.public_key()) {
        format!("has a key of another type than {KEY_TYPES}")
    } else if is_authority && signs_with_ecdsa_sha512(&entry) {
        "signs with ECDSA and SHA-512; sign it and its clients' certificates with SHA-256 or SHA-384".to_owned()
    } else if is_authority && has_unknown_constraint(&entry) {
        "has constraints on other names than DNS names and IP addresses, such as URIs".to_owned()
    } else {
        let stated = entry.basic_constraints().ok().flatten().and_then(|it| it.value.path_len_constraint);
        return Ok(is_authority.then_some(stated.map_or(usize::MAX, |length| length as usize)));
    };
    Err(format!("the entry {:?} {flaw}", entry.subject().to_string()))
}

/// At most `length` of the certificates that a client has sent with its `leaf`, in any order: its issuer, that one's, and so on.
pub(super) fn nearest_issuers<'a>(leaf: &[u8], sent: &[CertificateDer<'a>], length: usize) -> Vec<CertificateDer<'a>> {
    if sent.len() <= length {
        return sent.to_vec();
    }
    let issuer_of = |der: &[u8]| {
        let (_, signed) = x509_parser::parse_x509_certificate(der).ok()?;
        let is_issuer = |other: &[u8]| {
            x509_parser::parse_x509_certificate(other).is_ok_and(|(_, it)| it.subject() == signed.issuer())
        };
        sent.iter().find(|other| is_issuer(other)).cloned()
    };
    std::iter::successors(issuer_of(leaf), |last| issuer_of(last)).take(length).collect()
}

/// By OpenSSL's rule, which Redis follows.
fn may_sign(entry: &X509Certificate<'_>) -> bool {
    let (Ok(usage), Ok(constraints)) = (entry.key_usage(), entry.basic_constraints()) else { return false };
    let is_old_root = entry.version() == X509Version::V1 && entry.subject() == entry.issuer();
    usage.as_ref().is_none_or(|usage| usage.value.key_cert_sign())
        && constraints.map_or(is_old_root || usage.is_some(), |constraints| constraints.value.ca)
}

fn is_known_key(key: &SubjectPublicKeyInfo<'_>) -> bool {
    let kind = &key.algorithm.algorithm;
    if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY {
        let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384)
    } else if *kind == OID_PKCS1_RSAENCRYPTION {
        matches!(key.parsed(), Ok(PublicKey::RSA(rsa)) if (2048..=8192).contains(&rsa.key_size()))
    } else {
        *kind == OID_SIG_ED25519
    }
}

/// Only its own signature shows how an authority signs.
fn signs_with_ecdsa_sha512(entry: &X509Certificate<'_>) -> bool {
    entry.subject() == entry.issuer() && entry.signature_algorithm.algorithm == OID_SIG_ECDSA_WITH_SHA512
}

/// rustls refuses every certificate that has a name of a kind whose constraints it can't compare.
fn has_unknown_constraint(entry: &X509Certificate<'_>) -> bool {
    entry.name_constraints().into_iter().flatten().any(|constraints| {
        let subtrees = constraints.value.permitted_subtrees.iter().chain(&constraints.value.excluded_subtrees);
        subtrees.flatten().any(|subtree| !matches!(subtree.base, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
    })
}
