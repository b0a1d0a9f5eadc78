//! The texts of the scripts that a node has seen, for EVALSHA on every core of it.
//!
//! Where there are more than fit, the oldest go: clients send a script anew when it is not known.
//! Those of SCRIPT LOAD go last, since pipelines rely on them, and some clients send a new text
//! with each EVAL. Scripts are not replicated, as in Redis.
//!
//! The [`Library`] has a lock, for which cores would wait with all their shards. So each has
//! [`Loans`] of what it uses, and calling a script writes no memory that another core reads.
//!
//! Invariant: a loan is used only while the library has forgotten nothing since it was made.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bytes of the texts of a node's scripts, at most.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// Number of scripts, at most.
const SCRIPTS_MAX: usize = 10_000;
/// A core has loans of one part in so many of either, at most. Beyond that it begins anew.
const LENT_PARTS: usize = 8;

/// The SHA-1 of a script's text, by which clients call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Digest([u8; 20]);

/// The digest of `text`.
pub fn digest_of(text: &[u8]) -> Digest {
    Digest(sha1_smol::Sha1::from(text).digest().bytes())
}

impl Digest {
    /// Reads 40 hexadecimal digits.
    pub fn parse(hex: &[u8]) -> Option<Self> {
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        let mut bytes = [0; 20];
        if hex.len() != 2 * bytes.len() {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(hex.chunks(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(Digest(bytes))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

#[derive(Debug, Default)]
struct Shelf {
    texts: HashMap<Digest, Arc<[u8]>>,
    /// Those that were only run, oldest first.
    order: VecDeque<Digest>,
    /// The same of those that were loaded.
    loaded: VecDeque<Digest>,
    bytes: usize,
}

/// See the module's description.
#[derive(Debug, Default)]
pub struct Library {
    shelf: Mutex<Shelf>,
    /// How often scripts were forgotten. It changes under the lock.
    losses: AtomicU64,
}

impl Library {
    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        // Nothing is left half done where it could panic.
        self.shelf.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a script. One that is longer than all may be together is not kept.
    fn add(&self, digest: Digest, text: &[u8]) -> Arc<[u8]> {
        if text.len() > TEXT_BYTES_MAX {
            return text.into();
        }
        let mut shelf = self.shelf();
        if let Some(known) = shelf.texts.get(&digest) {
            return known.clone();
        }
        while shelf.bytes + text.len() > TEXT_BYTES_MAX || shelf.texts.len() >= SCRIPTS_MAX {
            let Some(oldest) = shelf.order.pop_front().or_else(|| shelf.loaded.pop_front()) else {
                break;
            };
            let removed = shelf.texts.remove(&oldest).map_or(0, |text| text.len());
            shelf.bytes -= removed;
            self.losses.fetch_add(1, Ordering::SeqCst);
        }
        shelf.bytes += text.len();
        shelf.order.push_back(digest);
        shelf.texts.entry(digest).or_insert(text.into()).clone()
    }

    /// Keeps a script that it has for longer than all that were only run.
    pub fn note_loaded(&self, digest: Digest) {
        let mut shelf = self.shelf();
        if let Some(place) = shelf.order.iter().rposition(|known| *known == digest) {
            shelf.order.remove(place);
            shelf.loaded.push_back(digest);
        }
    }

    /// The text with this digest.
    pub fn find(&self, digest: Digest) -> Option<Arc<[u8]>> {
        self.shelf().texts.get(&digest).cloned()
    }

    /// Forgets all scripts.
    pub fn clear(&self) {
        let mut shelf = self.shelf();
        *shelf = Shelf::default();
        self.losses.fetch_add(1, Ordering::SeqCst);
    }
}

/// The text of a script, which one core may clone without another's noticing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(Rc<Arc<[u8]>>);

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// What one core has taken from the [`Library`].
#[derive(Debug, Default)]
pub struct Loans {
    texts: ahash::AHashMap<Digest, Text>,
    bytes: usize,
    /// Those of the library, from before the first of these was taken.
    losses: u64,
}

impl Loans {
    /// Has the library keep a script, and returns its text.
    pub fn add(&mut self, library: &Library, digest: Digest, text: &[u8]) -> Text {
        self.current(library, digest)
            .unwrap_or_else(|| self.keep(digest, library.add(digest, text)))
    }

    /// The text with this digest, if the library has it.
    pub fn find(&mut self, library: &Library, digest: Digest) -> Option<Text> {
        self.current(library, digest).or_else(|| Some(self.keep(digest, library.find(digest)?)))
    }

    fn current(&mut self, library: &Library, digest: Digest) -> Option<Text> {
        let losses = library.losses.load(Ordering::SeqCst);
        if losses != self.losses {
            *self = Loans { losses, ..Loans::default() };
        }
        self.texts.get(&digest).cloned()
    }

    fn keep(&mut self, digest: Digest, text: Arc<[u8]>) -> Text {
        const BYTES_MAX: usize = TEXT_BYTES_MAX / LENT_PARTS;
        let text = Text(Rc::new(text));
        if text.len() > BYTES_MAX {
            return text;
        }
        if self.bytes + text.len() > BYTES_MAX || self.texts.len() >= SCRIPTS_MAX / LENT_PARTS {
            *self = Loans { losses: self.losses, ..Loans::default() };
        }
        self.bytes += text.len();
        self.texts.insert(digest, text.clone());
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_found_by_its_digest_until_there_are_too_many() {
        let library = Library::default();
        let digest = digest_of(b"return 1");
        assert_eq!(digest.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(Digest::parse(b"E0E1F9fabfc9d4800c877a703b823ac0578ff8db"), Some(digest));
        assert_eq!(Digest::parse(b"e0e1f9fabfc9d4800c877a703b823ac0578ff8d"), None);
        library.add(digest, b"return 1");
        assert_eq!(library.find(digest).as_deref(), Some(&b"return 1"[..]));
        for number in 0..40 {
            let text = vec![number; TEXT_BYTES_MAX / 20];
            library.add(digest_of(&text), &text);
            assert!(library.shelf().bytes <= TEXT_BYTES_MAX);
            assert_eq!(library.find(digest_of(&text)).as_deref(), Some(&text[..]));
        }
        assert!(library.find(digest).is_none());
        for number in 0..=SCRIPTS_MAX {
            let text = number.to_string();
            library.add(digest_of(text.as_bytes()), text.as_bytes());
        }
        assert_eq!(library.shelf().texts.len(), SCRIPTS_MAX);
        library.clear();
        assert_eq!(library.shelf().texts.len(), 0);
    }

    #[test]
    fn scripts_that_were_loaded_are_no_more_than_others_may_be() {
        let library = Library::default();
        for text in (0..=SCRIPTS_MAX).map(usize::to_le_bytes) {
            library.add(digest_of(&text), &text);
            library.note_loaded(digest_of(&text));
        }
        assert_eq!(library.shelf().texts.len(), SCRIPTS_MAX);
    }

    #[test]
    fn a_core_calls_a_script_again_without_the_library_until_that_forgets_it() {
        let (library, mut here, mut there) = Default::default();
        let digest = digest_of(b"return 1");
        let first = Loans::add(&mut here, &library, digest, b"return 1");
        let other = Loans::find(&mut there, &library, digest).expect("every core knows it");
        assert!(Rc::ptr_eq(&first.0, &here.add(&library, digest, b"return 1").0));
        assert!(there.find(&library, digest).is_some_and(|again| Rc::ptr_eq(&other.0, &again.0)));
        assert!(Arc::ptr_eq(&first.0, &other.0), "the text is there once");
        library.clear();
        assert_eq!(there.find(&library, digest), None);
        here.add(&library, digest, b"return 1");
        assert!(there.find(&library, digest).is_some(), "the library has it again");
    }

    #[test]
    fn a_script_that_had_to_make_room_is_known_on_all_cores_once_it_is_sent_again() {
        let (library, mut here, mut there) = Default::default();
        let digest = digest_of(b"return 1");
        Loans::add(&mut here, &library, digest, b"return 1");
        for number in 0..SCRIPTS_MAX {
            let text = number.to_string();
            Loans::add(&mut there, &library, digest_of(text.as_bytes()), text.as_bytes());
            assert!(there.texts.len() <= SCRIPTS_MAX / LENT_PARTS);
        }
        assert_eq!(there.find(&library, digest), None);
        here.add(&library, digest, b"return 1");
        assert!(there.find(&library, digest).is_some());
    }
}
