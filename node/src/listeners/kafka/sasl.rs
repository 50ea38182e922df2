//! [`Login`]: clients that identify themselves by a password (SASL): PLAIN, SCRAM-SHA-256 and
//! SCRAM-SHA-512.
//!
//! Invariants:
//!
//! - Until it is identified, a client can ask for nothing else.
//! - An unknown user looks like one with another password: neither the answers, nor their number,
//!   nor the time that they take differ.
//!
//! Sources: RFC 4616 (PLAIN), RFC 5802 and RFC 7677 (SCRAM).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::TryRng;
use rand::rngs::SysRng;

use super::messages::{
    Code, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use crate::access::{Access, Principal, Scram};
use crate::audit::{self, Origin};

/// The mechanisms, preferred ones first.
const MECHANISMS: [(&str, Mechanism); 3] = [
    ("SCRAM-SHA-512", Mechanism::Scram(Scram::Sha512)),
    ("SCRAM-SHA-256", Mechanism::Scram(Scram::Sha256)),
    ("PLAIN", Mechanism::Plain),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mechanism {
    Plain,
    Scram(Scram),
}

/// How far a client is with identifying itself.
#[derive(Debug)]
pub(super) enum Login {
    /// It has to begin.
    Expected,
    /// It has chosen a mechanism.
    Begun(Chosen),
    /// It is known, or need not be.
    Done(Principal),
}

/// See [`Login::Begun`].
#[derive(Debug)]
pub(super) struct Chosen {
    mechanism: Mechanism,
    /// What was said so far, for the proof: the client's name, then both sides' first messages.
    said: Option<(String, String)>,
}

impl Login {
    /// The client, once it is known.
    pub(super) fn who(&self) -> Option<&Principal> {
        if let Self::Done(who) = self { Some(who) } else { None }
    }

    /// The client chooses a mechanism.
    pub(super) fn choose(&mut self, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let known = MECHANISMS.iter().find(|(name, _)| *name == request.mechanism);
        let error = match known {
            Some(&(_, mechanism)) => {
                *self = Self::Begun(Chosen { mechanism, said: None });
                Code::None
            }
            None => Code::UnsupportedSaslMechanism,
        };
        let mechanisms = MECHANISMS.iter().map(|(name, _)| (*name).to_owned()).collect();
        SaslHandshakeResponse { error, mechanisms }
    }

    /// The next message of the client under its mechanism.
    pub(super) async fn step(
        &mut self,
        access: &Access,
        request: SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let answer = match self {
            Self::Begun(chosen) => {
                let text = std::str::from_utf8(&request.bytes).unwrap_or_default();
                let name = chosen.claimed_name(text);
                let has_users = access.has_users();
                let answer = match chosen.mechanism {
                    Mechanism::Plain => plain(access, text).await,
                    Mechanism::Scram(scram) => chosen.scram(access, scram, text),
                };
                if answer.is_none() && has_users {
                    audit::password_failed(access, Origin::current(), name.as_deref());
                }
                answer
            }
            _ => None,
        };
        let Some((answer, name)) = answer else {
            *self = Self::Expected;
            let message = "the user name or the password is wrong, or the user has no password";
            return SaslAuthenticateResponse {
                error: Code::SaslAuthenticationFailed,
                message: Some(message.to_owned()),
                ..SaslAuthenticateResponse::default()
            };
        };
        if let Some(name) = name {
            *self = Self::Done(Principal::Named(name));
        }
        SaslAuthenticateResponse { bytes: answer.into(), ..SaslAuthenticateResponse::default() }
    }
}

/// The answer to a message, and the client's name once it is certain. `None`: it is refused.
type Step = Option<(String, Option<String>)>;

async fn plain(access: &Access, text: &str) -> Step {
    let mut parts = text.split('\0');
    let (_, name, password) = (parts.next()?, parts.next()?, parts.next()?);
    let is_right = access.is_password(name, password).await;
    is_right.then(|| (String::new(), Some(name.to_owned())))
}

impl Chosen {
    /// The name under which the client tries to log in with the message `text`.
    fn claimed_name(&self, text: &str) -> Option<String> {
        match self.mechanism {
            Mechanism::Plain => text.split('\0').nth(1).map(str::to_owned),
            Mechanism::Scram(_) => self.said.as_ref().map(|(name, _)| name.clone()),
        }
    }

    fn scram(&mut self, access: &Access, scram: Scram, text: &str) -> Step {
        match self.said.take() {
            None => self.first(access, text),
            Some((name, said)) => last(access, scram, name, &said, text),
        }
    }

    /// `n,,n=USER,r=NONCE`
    fn first(&mut self, access: &Access, text: &str) -> Step {
        let (flags, rest) = text.split_once(',')?;
        let (_, bare) = rest.split_once(',').filter(|_| ["n", "y"].contains(&flags))?;
        let name = bare.split(',').find_map(|part| part.strip_prefix("n="))?;
        let name = name.replace("=2C", ",").replace("=3D", "=");
        let nonce = bare.split(',').find_map(|part| part.strip_prefix("r="))?;
        // Until a user is known, it does not have the salt that it will have.
        let known = access.has_read(&name).then(|| access.password(&name))?;
        let (salt, iterations) = (STANDARD.encode(&known.salt.0), known.iterations);
        let answer = format!("r={nonce}{},s={salt},i={iterations}", draw_nonce()?);
        self.said = Some((name, format!("{bare},{answer}")));
        Some((answer, None))
    }
}

/// The node's part of the nonce. If it could be foreseen, a recorded login could be replayed.
fn draw_nonce() -> Option<String> {
    let mut bytes = [0; 16];
    let drawn = SysRng.try_fill_bytes(&mut bytes);
    drawn.inspect_err(|error| tracing::error!(%error, "the system has no random numbers")).ok()?;
    Some(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// `c=biws,r=NONCE,p=PROOF`
fn last(access: &Access, scram: Scram, name: String, said: &str, text: &str) -> Step {
    let (unproved, proof) = text.rsplit_once(",p=")?;
    let known = access.password(&name);
    let proof = STANDARD.decode(proof).ok().filter(|_| has_nonce(said, unproved))?;
    let said = format!("{said},{unproved}");
    let signature = scram.check(known.keys(scram), said.as_bytes(), &proof)?;
    Some((format!("v={}", STANDARD.encode(signature)), Some(name)))
}

/// Whether the client's last message has the nonce that it was given: that of its own first message
/// and this node's part.
fn has_nonce(said: &str, unproved: &str) -> bool {
    let mut nonces = said.split(',').filter_map(|part| part.strip_prefix("r="));
    let (Some(own), Some(given)) = (nonces.next(), nonces.next()) else { return false };
    // librdkafka before 2.6.1, as in Debian's kcat, puts its own part in front once more
    // (https://github.com/confluentinc/librdkafka/pull/4895).
    let told = unproved.split(',').find_map(|part| part.strip_prefix("r="));
    told.is_some_and(|told| told == given || told.strip_prefix(own) == Some(given))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nonce_must_be_that_of_the_exchange() {
        let said = "n=ann,r=own,r=ownnode,s=c2FsdA==,i=4096";
        for (told, expected) in
            [("ownnode", true), ("ownownnode", true), ("own", false), ("node", false), ("", false)]
        {
            assert_eq!(has_nonce(said, &format!("c=biws,r={told}")), expected, "{told}");
        }
        assert!(!has_nonce(said, "c=biws"));
    }
}
