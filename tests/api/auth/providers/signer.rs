//! Makes a key and signs JWTs with it.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use harness::authority::now;
use harness::skipped;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
    RsaPublicKeyComponents,
};
use serde_json::{Value, json};

enum Pair {
    P256(Box<EcdsaKeyPair>),
    Rsa(Box<RsaKeyPair>),
}

pub(crate) struct Signer {
    /// The `kid` of the key and of its tokens.
    pub(crate) id: Option<String>,
    pair: Pair,
}

impl Signer {
    /// Generates an ES256 key.
    pub(crate) fn new(id: &str) -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let private = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, private.as_ref(), &random).unwrap();
        Self {
            id: Some(id.to_owned()),
            pair: Pair::P256(Box::new(pair)),
        }
    }

    /// Generates an RS256 key. `None` skips the test.
    pub(crate) fn rsa(test: &str, id: &str) -> Option<Self> {
        let arguments = "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048".split(' ');
        let Ok(output) = Command::new("openssl").args(arguments).output() else {
            skipped(test, "no openssl");
            return None;
        };
        let pem = String::from_utf8(output.stdout).unwrap();
        let text: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
        let pair = RsaKeyPair::from_pkcs8(&STANDARD.decode(text).unwrap()).unwrap();
        Some(Self {
            id: Some(id.to_owned()),
            pair: Pair::Rsa(Box::new(pair)),
        })
    }

    pub(crate) fn jwk(&self) -> Value {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        self.with_id(match &self.pair {
            Pair::P256(pair) => {
                let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
                json!({"kty": "EC", "crv": "P-256", "x": text(x), "y": text(y)})
            }
            Pair::Rsa(pair) => {
                let key = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public());
                let (n, e) = (text(&key.n), text(&key.e));
                json!({"kty": "RSA", "use": "sig", "alg": "RS256", "n": n, "e": e})
            }
        })
    }

    pub(crate) fn key_set(&self) -> Value {
        json!({"keys": [self.jwk()]})
    }

    /// `exp` defaults to an hour from now.
    pub(crate) fn sign(&self, claims: &Value) -> String {
        let mut claims = claims.clone();
        if claims.get("exp").is_none() {
            claims["exp"] = json!(now().as_secs() + 3600);
        }
        let algorithm = match &self.pair {
            Pair::P256(_) => "ES256",
            Pair::Rsa(_) => "RS256",
        };
        let header = self.with_id(json!({"alg": algorithm, "typ": "JWT"}));
        let parts = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let (message, random) = (parts.join("."), SystemRandom::new());
        let signature = match &self.pair {
            Pair::P256(pair) => {
                let signature = pair.sign(&random, message.as_bytes()).unwrap();
                signature.as_ref().to_vec()
            }
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(
                    &RSA_PKCS1_SHA256,
                    &random,
                    message.as_bytes(),
                    &mut signature,
                )
                .unwrap();
                signature
            }
        };
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn with_id(&self, mut object: Value) -> Value {
        if let Some(id) = &self.id {
            object["kid"] = json!(id);
        }
        object
    }
}
