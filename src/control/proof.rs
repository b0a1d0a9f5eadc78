//! How a node that asks another one over HTTP shows that it knows the password, without saying it.
//!
//! Whoever listens at the address of a member that is down is asked like that member, with every
//! probe of readiness. So a node asks without anything first. The refusal names a *challenge*, a
//! random number of the present life of who is asked, and the request comes again with a code over
//! that, the address that was called, and all that it says. A stranger who has such a code can use
//! it at no other node, and in no later life of this one. Later requests come with a code at once,
//! over the challenge that was named last.
//!
//! Nor is he believed (ADR 88). A node names a *nonce* with each request, and takes an answer for a
//! success only with a code over that, the address that it has called, and all that is answered.
//!
//! What this does not do: without encryption, who reads along can repeat a request in that life.

use std::net::SocketAddr;

use hyper::Method;

use crate::passwords::Passwords;

/// The header field of a refusal that has the challenge.
pub const CHALLENGE_FIELD: &str = "coracle-challenge";
/// The header field of a request or an answer that has the code, in hexadecimal.
pub const PROOF_FIELD: &str = "coracle-proof";
/// The header field of a request that has the nonce.
pub const NONCE_FIELD: &str = "coracle-nonce";

/// What a proof can be made over.
pub trait Provable {
    /// All that is said. No greeting of a link begins so, and no part but the last has a blank or
    /// ends a line.
    fn bytes(&self) -> Vec<u8>;

    /// The proof of who knows the password.
    fn prove(&self, passwords: &Passwords) -> String {
        passwords.sign(&self.bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Whether who says this with `proof` is believed.
    fn is_proven(&self, passwords: &Passwords, proof: &[u8]) -> bool {
        let byte = |digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let code: Option<Vec<u8>> = proof.chunks(2).map(byte).collect();
        code.is_some_and(|code| passwords.accept(&self.bytes(), &code))
    }
}

/// What a request says.
#[derive(Clone, Copy, Debug)]
pub struct Statement<'a> {
    /// What the refusal has named.
    pub challenge: u64,
    /// The address of who is asked.
    pub to: SocketAddr,
    /// The method of the request.
    pub method: &'a Method,
    /// Its path and its query.
    pub target: &'a str,
    /// Its body.
    pub body: &'a [u8],
}

impl Provable for Statement<'_> {
    fn bytes(&self) -> Vec<u8> {
        let Statement { challenge, to, method, target, body } = self;
        [format!("HTTP {challenge} {to} {method} {target}\n").as_bytes(), body].concat()
    }
}

/// What a successful answer says.
#[derive(Clone, Copy, Debug)]
pub struct Testimony<'a> {
    /// What the request has named.
    pub nonce: u64,
    /// The address of who answers.
    pub from: SocketAddr,
    /// The body of the answer.
    pub body: &'a [u8],
}

impl Provable for Testimony<'_> {
    fn bytes(&self) -> Vec<u8> {
        let Testimony { nonce, from, body } = self;
        [format!("HTTP-ANSWER {nonce} {from}\n").as_bytes(), body].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_request_to_one_life_of_one_node() {
        let passwords = Passwords::parse("secret", false).expect("a password");
        let (to, method) = (SocketAddr::from(([127, 0, 0, 1], 7_480)), &Method::POST);
        let said = Statement { challenge: 7, to, method, target: "/v1/limits", body: b"{}" };
        let proof = said.prove(&passwords);
        assert!(said.is_proven(&passwords, proof.as_bytes()));
        assert!(!said.is_proven(&passwords, b"") && !said.is_proven(&passwords, b"\xff\xff"));
        for other in [
            Statement { challenge: 8, ..said },
            Statement { to: SocketAddr::from(([127, 0, 0, 2], 7_480)), ..said },
            Statement { method: &Method::GET, ..said },
            Statement { target: "/v1/limits?local=true", ..said },
            Statement { body: b"[]", ..said },
        ] {
            assert!(!other.is_proven(&passwords, proof.as_bytes()), "{other:?}");
        }
    }

    #[test]
    fn a_proof_holds_for_one_answer_of_one_node_to_one_request() {
        let passwords = Passwords::parse("secret", false).expect("a password");
        let said = Testimony { nonce: 7, from: ([127, 0, 0, 1], 7_480).into(), body: b"{}" };
        let proof = said.prove(&passwords);
        assert!(said.is_proven(&passwords, proof.as_bytes()));
        for other in [
            Testimony { nonce: 8, ..said },
            Testimony { from: ([127, 0, 0, 2], 7_480).into(), ..said },
            Testimony { body: b"[]", ..said },
        ] {
            assert!(!other.is_proven(&passwords, proof.as_bytes()), "{other:?}");
        }
    }
}
