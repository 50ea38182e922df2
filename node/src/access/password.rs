//! [`Password`]: what a node knows of a password, after RFC 5802 (SCRAM): enough to check it, and
//! not enough to use it.
//!
//! Invariants:
//!
//! - The password itself is nowhere stored.
//! - Comparisons take the same time whatever differs.

use std::io;
use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::TryRng;
use rand::rngs::SysRng;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use subtle::ConstantTimeEq;

/// How often the password is hashed: as in Apache Kafka's tools, and twice that.
const ITERATIONS: u32 = 8192;

/// A variant of SCRAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scram {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl Scram {
    fn hash(self) -> (&'static digest::Algorithm, hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (&digest::SHA256, hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (&digest::SHA512, hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    fn mac(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hash().1, key), text).as_ref().to_vec()
    }

    /// Derives the keys of a password. Takes some milliseconds.
    pub fn derive(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> ScramKeys {
        let (digest, _, pbkdf2) = self.hash();
        let mut salted = vec![0; digest.output_len()];
        pbkdf2::derive(pbkdf2, iterations, salt, password.as_bytes(), &mut salted);
        let client = self.mac(&salted, b"Client Key");
        let stored = digest::digest(digest, &client).as_ref().to_vec();
        ScramKeys { stored: Bytes(stored), server: Bytes(self.mac(&salted, b"Server Key")) }
    }

    /// Checks a client's proof over what both have said. Returns the server's own signature.
    pub fn check(self, keys: &ScramKeys, said: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
        let signature = self.mac(&keys.stored.0, said);
        if proof.len() != signature.len() {
            return None;
        }
        let client: Vec<u8> =
            proof.iter().zip(&signature).map(|(one, other)| one ^ other).collect();
        let stored = digest::digest(self.hash().0, &client);
        let is_equal = bool::from(stored.as_ref().ct_eq(&keys.stored.0));
        is_equal.then(|| self.mac(&keys.server.0, said))
    }
}

/// Bytes, as base64 in JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        STANDARD.decode(text).map(Self).map_err(de::Error::custom)
    }
}

/// The keys of a password under one variant of SCRAM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramKeys {
    stored: Bytes,
    server: Bytes,
}

/// The salted keys that check a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    /// Random.
    pub salt: Bytes,
    /// How often the password was hashed.
    pub iterations: NonZeroU32,
    sha256: ScramKeys,
    sha512: ScramKeys,
}

impl Password {
    /// Keeps what is needed to check a password. `salt` is random.
    pub fn new(password: &str, salt: [u8; 16]) -> Self {
        let iterations = NonZeroU32::new(ITERATIONS).expect("it is not 0");
        let derive = |scram: Scram| scram.derive(password, &salt, iterations);
        let (sha256, sha512) = (derive(Scram::Sha256), derive(Scram::Sha512));
        Self { salt: Bytes(salt.to_vec()), iterations, sha256, sha512 }
    }

    /// The keys of nobody's password.
    pub(crate) fn decoy(salt: [u8; 16]) -> Self {
        let iterations = NonZeroU32::new(ITERATIONS).expect("it is not 0");
        // Keys of another length would be compared sooner.
        let keys = |size| ScramKeys { stored: Bytes(vec![0; size]), server: Bytes(vec![0; size]) };
        Self { salt: Bytes(salt.to_vec()), iterations, sha256: keys(32), sha512: keys(64) }
    }

    /// As [`Self::new`], with a salt of the system's.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn draw(password: &str) -> io::Result<Self> {
        let mut salt = [0; 16];
        SysRng.try_fill_bytes(&mut salt).map_err(io::Error::other)?;
        Ok(Self::new(password, salt))
    }

    /// Whether this is the password. Takes some milliseconds.
    pub fn is(&self, password: &str) -> bool {
        let derived = Scram::Sha256.derive(password, &self.salt.0, self.iterations);
        derived.stored.0.ct_eq(&self.sha256.stored.0).into()
    }

    /// The keys for a variant of SCRAM.
    pub fn keys(&self, scram: Scram) -> &ScramKeys {
        match scram {
            Scram::Sha256 => &self.sha256,
            Scram::Sha512 => &self.sha512,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exchange in RFC 7677, section 3.
    #[test]
    fn the_exchange_of_the_standard_is_accepted() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let keys = Scram::Sha256.derive("pencil", &salt, NonZeroU32::new(4096).unwrap());
        let said = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
            r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
            c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let proof = STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").unwrap();
        let signature = Scram::Sha256.check(&keys, said.as_bytes(), &proof).unwrap();
        assert_eq!(STANDARD.encode(signature), "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(Scram::Sha256.check(&keys, b"other", &proof), None);
    }

    #[test]
    fn only_the_password_is_accepted() {
        let password = Password::new("secret", [7; 16]);
        assert!(password.is("secret") && !password.is("Secret") && !password.is(""));
        let json = serde_json::to_string(&password).unwrap();
        assert!(!json.contains("secret"));
        assert_eq!(serde_json::from_str::<Password>(&json).unwrap(), password);
    }
}
