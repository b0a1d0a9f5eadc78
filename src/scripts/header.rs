//! The line with which a script of Redis 7 may begin: `#!lua flags=no-writes,allow-stale`.
//!
//! Of its flags only `no-writes` means anything here. The others are about states that a node does
//! not have.

/// That line without its end, or nothing, and all behind it. Lines keep their numbers.
pub fn split(text: &[u8]) -> (&[u8], &[u8]) {
    if !text.starts_with(b"#!lua") {
        return (b"", text);
    }
    text.split_at(text.iter().position(|&byte| byte == b'\n').unwrap_or(text.len()))
}

/// Whether a script says that it only reads.
pub fn forbids_writes(text: &[u8]) -> bool {
    split(text).0.split(|byte| b" =,\r".contains(byte)).any(|word| word == b"no-writes")
}
