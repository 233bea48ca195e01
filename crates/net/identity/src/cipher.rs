//! The ciphers of TLS between nodes, on which a stream spends more processor time than on anything else.
//!
//! AWS-LC uses the vector AES instructions only together with AVX-512. Some processors have them without it, such as AMD's
//! Zen 3 and Intel's efficiency cores. There, *ring* protects the records, at twice the speed. The bytes on the wire are the same.

use std::sync::LazyLock;

use ring::aead::{self, AES_128_GCM, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter, Nonce,
    OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::{
    ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite, Tls13CipherSuite,
};

/// The default algorithms, with AES-128-GCM first. It needs 10 rounds where AES-256-GCM needs 14, and is as strong as the
/// certificates' keys. A server follows its client's order.
pub(crate) fn crypto_provider() -> CryptoProvider {
    let preferred = match is_ring_faster() {
        true => SupportedCipherSuite::Tls13(&RING_SUITE),
        false => aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
    };
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|suite| suite.suite() != preferred.suite());
    provider.cipher_suites.insert(0, preferred);
    provider
}

#[cfg(target_arch = "x86_64")]
fn is_ring_faster() -> bool {
    is_x86_feature_detected!("vaes")
        && is_x86_feature_detected!("vpclmulqdq")
        && !is_x86_feature_detected!("avx512f")
}

#[cfg(not(target_arch = "x86_64"))]
fn is_ring_faster() -> bool {
    false
}

/// AWS-LC's suite with another cipher. The key schedule and the limit of records for each key stay.
static RING_SUITE: LazyLock<Tls13CipherSuite> = LazyLock::new(|| {
    let suite = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("it is a suite of TLS 1.3");
    Tls13CipherSuite {
        common: CipherSuiteCommon { ..suite.common },
        hkdf_provider: suite.hkdf_provider,
        aead_alg: &RingAes,
        quic: None,
    }
});

struct RingAes;

impl Tls13AeadAlgorithm for RingAes {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(Records::new(&key, iv))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(Records::new(&key, iv))
    }

    fn key_len(&self) -> usize {
        AES_128_GCM.key_len()
    }

    fn extract_keys(&self, _: AeadKey, _: Iv) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// The protection of the records of one direction (RFC 8446, section 5.2). rustls numbers them, and changes the key in time.
struct Records {
    key: LessSafeKey,
    iv: Iv,
}

impl Records {
    fn new(key: &AeadKey, iv: Iv) -> Records {
        let key =
            UnboundKey::new(&AES_128_GCM, key.as_ref()).expect("rustls derives keys of `key_len` bytes");
        Records { key: LessSafeKey::new(key), iv }
    }

    /// The nonce and the associated data of record `number`, which has `len` bytes once it is encrypted.
    fn inputs(&self, number: u64, len: usize) -> (aead::Nonce, Aad<[u8; 5]>) {
        (aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, number).0), Aad::from(make_tls13_aad(len)))
    }
}

impl MessageEncrypter for Records {
    fn encrypt(
        &mut self,
        plain: OutboundPlainMessage<'_>,
        number: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let len = self.encrypted_payload_len(plain.payload.len());
        let mut record = PrefixedPayload::with_capacity(len);
        record.extend_from_chunks(&plain.payload);
        record.extend_from_slice(&[plain.typ.into()]);
        let (nonce, header) = self.inputs(number, len);
        let tag = self.key.seal_in_place_separate_tag(nonce, header, record.as_mut());
        record.extend_from_slice(tag.map_err(|_| Error::EncryptError)?.as_ref());
        // Every protected record has this outer type and version.
        Ok(OutboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, record))
    }

    fn encrypted_payload_len(&self, plain: usize) -> usize {
        plain + size_of::<u8>() + AES_128_GCM.tag_len()
    }
}

impl MessageDecrypter for Records {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        number: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let (nonce, header) = self.inputs(number, record.payload.len());
        let opened = self.key.open_in_place(nonce, header, &mut record.payload);
        let len = opened.map_err(|_| Error::DecryptError)?.len();
        record.payload.truncate(len);
        record.into_tls13_unpadded_message()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::sync::Arc;

    use rustls::crypto::{CryptoProvider, aws_lc_rs};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::version::TLS13;
    use rustls::{
        ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig, ServerConnection,
        SupportedCipherSuite,
    };

    use super::RING_SUITE;

    /// A client that uses ring and a server that uses AWS-LC, after their handshake.
    fn connected() -> (Connection, Connection) {
        let only =
            |suite| Arc::new(CryptoProvider { cipher_suites: vec![suite], ..aws_lc_rs::default_provider() });
        let made = rcgen::generate_simple_self_signed(["agent".to_owned()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let client = ClientConfig::builder_with_provider(only(SupportedCipherSuite::Tls13(&RING_SUITE)));
        let client = client.with_protocol_versions(&[&TLS13]).unwrap().with_root_certificates(roots);
        let server =
            ServerConfig::builder_with_provider(only(aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256));
        let server = server.with_protocol_versions(&[&TLS13]).unwrap().with_no_client_auth();
        let server = server.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        let client = ClientConnection::new(client.with_no_client_auth().into(), "agent".try_into().unwrap());
        let mut client = Connection::from(client.unwrap());
        let mut server = Connection::from(ServerConnection::new(server.into()).unwrap());
        while client.is_handshaking() || server.is_handshaking() {
            receive(&mut server, &send(&mut client, b"")).unwrap();
            receive(&mut client, &send(&mut server, b"")).unwrap();
        }
        (client, server)
    }

    fn send(from: &mut Connection, plain: &[u8]) -> Vec<u8> {
        from.writer().write_all(plain).unwrap();
        let mut wire = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut wire).unwrap();
        }
        wire
    }

    fn receive(to: &mut Connection, mut wire: &[u8]) -> Result<Vec<u8>, Error> {
        let mut plain = Vec::new();
        while !wire.is_empty() {
            to.read_tls(&mut wire).unwrap();
            let mut part = vec![0; to.process_new_packets()?.plaintext_bytes_to_read()];
            to.reader().read_exact(&mut part).unwrap();
            plain.extend(part);
        }
        Ok(plain)
    }

    #[test]
    fn ring_and_aws_lc_read_each_others_records_through_changes_of_key() {
        let (mut ring, mut aws) = connected();
        for len in [1, 15, 16, 17, 4096, 16_384, 16_385, 50_000] {
            let plain: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            assert!(receive(&mut aws, &send(&mut ring, &plain)).unwrap() == plain, "{len} bytes from ring");
            assert!(receive(&mut ring, &send(&mut aws, &plain)).unwrap() == plain, "{len} bytes to ring");
            ring.refresh_traffic_keys().unwrap();
        }
    }

    #[test]
    fn a_changed_repeated_or_short_record_is_refused() {
        let changed: fn(Vec<u8>) -> Vec<u8> = |mut wire| {
            wire[7] ^= 1;
            wire
        };
        for damage in [changed, |wire| wire.repeat(2), |_| vec![23, 3, 3, 0, 2, 0, 0]] {
            let (mut ring, mut aws) = connected();
            let wire = damage(send(&mut aws, b"some data"));
            assert_eq!(receive(&mut ring, &wire), Err(Error::DecryptError));
        }
    }
}
