//! The passwords of a cluster, which let clients, nodes and operators in.
//!
//! They are the lines of a file. Each of them lets in, and the first is the one that this node
//! shows to others. So a password can be replaced while the cluster runs: the new one comes in as a
//! second line on every node, then to the front, and at last the old one goes.
//!
//! Clients and operators send the password itself, as their protocols have it. Nodes do not: they
//! show that they know it by a code over what they say ([`sign`](Passwords::sign)), so that a node
//! that reached a stranger has not told him anything.
//!
//! What this does not do: without encryption, who can read what is sent can read the password of
//! the next client.

use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac};

/// Passwords that are valid at a time.
const COUNT_MAX: usize = 16;
/// Longest password, in bytes.
const BYTES_MAX: usize = 512;

/// See the module's description. Without any, everybody is let in.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Passwords {
    all: Arc<[String]>,
    /// Whether who shows none is let in nevertheless.
    are_optional: bool,
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} passwords", self.all.len())
    }
}

impl Passwords {
    /// Those in a file. If they are optional, who shows none is let in as well.
    ///
    /// # Errors
    /// Why it has none, or something that cannot be one.
    pub fn read(path: &Path, are_optional: bool) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
        Passwords::parse(&text, are_optional)
    }

    /// The same from the text of such a file.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn parse(text: &str, are_optional: bool) -> Result<Self, String> {
        let lines = text.lines().filter(|line| !line.is_empty());
        let all: Vec<String> = lines.map(str::to_owned).collect();
        if all.is_empty() {
            return Err("the file has no password, which would be a line".into());
        }
        if all.len() > COUNT_MAX {
            return Err(format!("the file has more than {COUNT_MAX} lines"));
        }
        if all.iter().any(|line| line.len() > BYTES_MAX) {
            return Err(format!("a password has more than {BYTES_MAX} bytes"));
        }
        // A blank that is left where a password was removed would let everybody in.
        if all.iter().any(|line| line.trim() != line) {
            return Err("a line begins or ends with a blank".into());
        }
        Ok(Passwords { all: all.into(), are_optional })
    }

    /// Whether there are any.
    pub fn are_set(&self) -> bool {
        !self.all.is_empty()
    }

    /// Whether nobody is let in without.
    pub fn are_required(&self) -> bool {
        self.are_set() && !self.are_optional
    }

    /// What this node shows to others.
    pub fn shown(&self) -> Option<&str> {
        self.all.first().map(String::as_str)
    }

    /// Whether `password` is one of them. How long that takes says nothing of how much of it is
    /// right.
    pub fn admit(&self, password: &[u8]) -> bool {
        let given = digest::digest(&digest::SHA256, password);
        let is_it = |valid: &String| {
            digest::digest(&digest::SHA256, valid.as_bytes()).as_ref() == given.as_ref()
        };
        self.all.iter().any(is_it)
    }

    /// A code over `statement` that only who knows the password can make; nothing if there is none.
    pub fn sign(&self, statement: &[u8]) -> Vec<u8> {
        let code = |password| hmac::sign(&key(password), statement).as_ref().to_vec();
        self.shown().map(code).unwrap_or_default()
    }

    /// Whether `code` lets in who says `statement`: it was made with one of the passwords, or none
    /// is needed.
    pub fn accept(&self, statement: &[u8], code: &[u8]) -> bool {
        let is_made_with =
            |password: &String| hmac::verify(&key(password), statement, code).is_ok();
        !self.are_required() || self.all.iter().any(is_made_with)
    }
}

fn key(password: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_lets_in_and_nothing_else_does() {
        let passwords = Passwords::parse("new one\nold\n\n", false).expect("two");
        assert_eq!(passwords.shown(), Some("new one"));
        for (password, is_valid) in
            [("new one", true), ("old", true), ("", false), ("new", false), ("old\n", false)]
        {
            assert_eq!(passwords.admit(password.as_bytes()), is_valid, "{password:?}");
        }
        assert!(!format!("{passwords:?}").contains("old"), "it stands in no log");
        for text in ["", "\n\n", "new\n \n", "new \n", &"x\n".repeat(17), &"x".repeat(513)] {
            assert!(Passwords::parse(text, false).is_err(), "{} bytes", text.len());
        }
    }

    #[test]
    fn nodes_know_each_other_while_a_password_is_replaced() {
        let [old, both, new] = ["old", "new\nold", "new"]
            .map(|text| Passwords::parse(text, false).expect("passwords"));
        let said = b"node 1";
        for (speaker, listener, is_accepted) in [
            (&old, &both, true),
            (&both, &both, true),
            (&both, &new, true),
            (&both, &old, false),
            (&new, &old, false),
        ] {
            assert_eq!(listener.accept(said, &speaker.sign(said)), is_accepted, "{speaker:?}");
        }
        assert!(!new.accept(b"node 2", &new.sign(said)), "it was said of another one");
        assert!(!new.accept(said, b""), "a stranger");
    }

    #[test]
    fn strangers_are_let_in_while_a_password_is_introduced() {
        let optional = Passwords::parse("secret", true).expect("a password");
        assert!(optional.are_set() && !optional.are_required());
        assert!(optional.accept(b"node 1", b"") && Passwords::default().accept(b"node 1", b""));
        assert!(!optional.admit(b"wrong"));
    }
}
