//! What a script may call, and on which keys.
//!
//! Redis lets a script use keys that it has not named, if they are of the slot of those that it
//! has; libraries make such names from a counter, or find them in a set. Nothing was read of them.
//! So each is *guessed* to be absent, which the round expects of it like all that it has read. If
//! one is there, the round is lost, and the next reads the keys that the script has used.
//!
//! Invariant: each key that a command touches on the copy was read, or is among the guessed.

use std::collections::BTreeSet;
use std::rc::Rc;

use proto::resp::request::{Parsed, RequestParser};
use proto::slot::slot_of;
use shards::reply::{Reply, Status, Token};

use super::SCRIPT_KEYS_MAX;
use super::stage::Found;
use crate::commands::aside::ParsedRequest;
use crate::commands::describe::keys_of;
use crate::commands::errors;
use crate::commands::table::{MOVABLE_KEYS, NO_SCRIPT, WRITE};
use crate::commands::transactions::{may_run_aside, runs_as_script};

/// Bytes of a key that was not named, at most. No limit of requests has counted them.
const UNNAMED_BYTES_MAX: usize = 1 << 10;

const FOREIGN: &str =
    "ERR Script attempted to access a key that is not among its KEYS, nor of their slot";
const TOO_LONG: &str = "ERR a key that is not among the KEYS of its script has up to 1024 bytes";

/// The keys that the scripts of a round have used and not named.
#[derive(Debug, Default)]
pub(super) struct Unnamed {
    /// Those that were not read.
    pub guessed: BTreeSet<Rc<[u8]>>,
    /// Those of the job under way, read or not.
    pub used: BTreeSet<Rc<[u8]>>,
}

/// Who calls.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller<'a> {
    /// The keys that the script has named, in ascending order.
    pub keys: &'a [Rc<[u8]>],
    pub may_write: bool,
    /// What its round has read, likewise.
    pub found: &'a [Found],
    /// How many guesses the round has room for in all.
    pub guesses_max: usize,
}

impl Found {
    /// A key that is still to be read.
    pub(super) fn unknown(key: Rc<[u8]>) -> Self {
        Found { key, reply: None, value: None, image: None }
    }

    /// One that is taken to be absent.
    pub(super) fn absent(key: Rc<[u8]>) -> Self {
        let reply = Some(Reply::bare(Token::default(), Status::NotFound));
        Found { reply, ..Found::unknown(key) }
    }
}

impl Unnamed {
    fn admit(&mut self, key: &[u8], caller: &Caller<'_>) -> Result<(), &'static str> {
        if caller.keys.binary_search_by(|own| (**own).cmp(key)).is_ok() || self.used.contains(key) {
            return Ok(());
        }
        if caller.keys.first().is_none_or(|own| slot_of(own) != slot_of(key)) {
            return Err(FOREIGN);
        }
        if key.len() > UNNAMED_BYTES_MAX {
            return Err(TOO_LONG);
        }
        if caller.keys.len() + self.used.len() >= SCRIPT_KEYS_MAX {
            return Err(errors::TOO_MANY_KEYS);
        }
        let was_read = caller.found.binary_search_by_key(&key, |found| &found.key).is_ok();
        let key = Rc::<[u8]>::from(key);
        if !was_read && !self.guessed.contains(&key) {
            if self.guessed.len() >= caller.guesses_max {
                return Err(errors::TRANSACTION_TOO_LARGE);
            }
            self.guessed.insert(key.clone());
        }
        self.used.insert(key);
        Ok(())
    }
}

/// Parses what a script has called, and notes the keys of it that the script has not named.
///
/// # Errors
/// Why it cannot run there.
pub(super) fn admit<'a>(
    parser: &'a mut RequestParser,
    request: &'a [u8],
    caller: &Caller<'_>,
    unnamed: &mut Unnamed,
) -> Result<ParsedRequest<'a>, &'static str> {
    let Ok(Parsed::Request { .. }) = parser.parse(request, usize::MAX) else {
        // It would go on with this request.
        *parser = RequestParser::default();
        return Err(errors::SYNTAX);
    };
    let request @ ParsedRequest { arguments, spec, .. } = ParsedRequest::new(request, parser);
    let Some(spec) = spec else {
        return Err("ERR Unknown Redis command called from script");
    };
    // Of those without keys some may run here although Redis does not let them.
    let is_about_keys = spec.keys.first > 0 || runs_as_script(spec);
    let is_forbidden = is_about_keys && spec.flags.has(NO_SCRIPT);
    if is_forbidden || !(may_run_aside(spec) || runs_as_script(spec)) {
        return Err("ERR This Redis command is not allowed from script");
    }
    if !spec.accepts(arguments.len()) {
        return Err("ERR Wrong number of args calling Redis command from script");
    }
    if spec.flags.has(WRITE) && !caller.may_write {
        return Err("ERR Write commands are not allowed from read-only scripts.");
    }
    let admit_key = |key| unnamed.admit(key, caller);
    match spec.flags.has(MOVABLE_KEYS) || !spec.subcommands.is_empty() {
        // If it has none, or cannot count them, that is its own affair.
        true => {
            keys_of(arguments).into_iter().flat_map(|(_, keys)| keys).try_for_each(admit_key)?
        }
        false => spec.keys.of(arguments).try_for_each(admit_key)?,
    }
    Ok(request)
}
