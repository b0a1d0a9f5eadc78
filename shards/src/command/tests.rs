//! Commands come back as they were encoded, and bytes that are none are an error.

use super::*;

fn set(flags: u32, condition: SetCondition, expiry: Expiry) -> Operation<'static> {
    Operation::Set { value: b"v", flags, condition, expiry, return_old: false }
}

fn samples() -> Vec<Command<'static>> {
    let operations = [
        Operation::Get { peek: false },
        Operation::Inspect { peek: false },
        Operation::Examine {
            question: b"\x05\x01\xfb\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
            peek: true,
        },
        Operation::Set {
            value: b"value",
            flags: 0xdead_beef,
            condition: SetCondition::IfVersion(Version(77)),
            expiry: Expiry::At(Millis(1 << 45)),
            return_old: true,
        },
        Operation::Set {
            value: b"",
            flags: 0,
            condition: SetCondition::IfAbsent,
            expiry: Expiry::In(Millis(5)),
            return_old: false,
        },
        set(0, SetCondition::Always, Expiry::Never),
        set(0, SetCondition::IfPresent, Expiry::Keep),
        set(0, SetCondition::Always, Expiry::At(Millis(0))),
        set(0, SetCondition::IfVersion(Version(1)), Expiry::Never),
        set(1, SetCondition::Always, Expiry::Never),
        Operation::GetStart { halvings: 0, peek: true },
        Operation::GetStart { halvings: HALVINGS_MAX, peek: false },
        Operation::GetPart { version: Version(5), offset: 1 << 20, peek: false },
        Operation::Stage { stage: Version(6), offset: 4, total: 1 << 24, value: b"part" },
        Operation::Publish {
            stage: Version(6),
            flags: 1,
            condition: SetCondition::IfVersion(Version(7)),
            expiry: Expiry::In(Millis(3)),
            return_old: true,
        },
        Operation::Extend { end: End::Front, value: b"x", create: true, version: Version(3) },
        Operation::Extend { end: End::Back, value: b"x", create: false, version: Version(0) },
        Operation::Increment { delta: i64::MIN },
        Operation::IncrementFloat { delta: -0.25 },
        Operation::Overwrite { offset: u32::MAX, value: b"x" },
        Operation::SetBit { offset: 7, bit: true },
        Operation::Alter { alteration: b"\x07\xff\x3f\x33" },
        Operation::Alter { alteration: b"\x06\x04\xc0\x01\0\0\0\x02\0\0\0\0\0\0\0" },
        Operation::Examine { question: b"\x07", peek: false },
        Operation::TakeOver {
            from: b"other",
            how: TakeOver { removes: true, only_if_absent: false },
        },
        Operation::TakeOver {
            from: b"other",
            how: TakeOver { removes: false, only_if_absent: true },
        },
        Operation::Count {
            delta: u64::MAX,
            decrement: true,
            initial: Some((9, Expiry::In(Millis(4)))),
            version: Version(1),
        },
        Operation::Count { delta: 1, decrement: false, initial: None, version: Version(0) },
        Operation::Delete { version: Version(8), return_old: true },
        Operation::Expire {
            expiry: Expiry::Never,
            condition: ExpireCondition::IfEarlier,
            return_value: true,
        },
        Operation::Expire {
            expiry: Expiry::At(Millis(9)),
            condition: ExpireCondition::IfSomeAndEarlier,
            return_value: false,
        },
    ];
    let mut commands: Vec<_> = operations
        .into_iter()
        .chain([
            Operation::Expect { version: Version(9), expires_at: None },
            Operation::Expect { version: Version(9), expires_at: Some(Millis(0)) },
            Operation::Ask { call: b"\x03\0\0\0\0\x02f", peek: true },
            Operation::Change { call: b"\x40\x02\0\0\0\x02m" },
            // It reads "n".
            Operation::ReadTransaction { commands: b"\x01\0\x01\0\0\0\0\0n" },
            // It adds one to "n".
            Operation::Transaction { commands: b"\x12\0\x01\0\0\0\0\0\x01\0\0\0\0\0\0\0n" },
        ])
        .map(|operation| Command { key: b"key", operation })
        .collect();
    commands.push(Command { key: b"", operation: Operation::Flush });
    for eviction in [None, Some(Eviction::Lru), Some(Eviction::Sieve)] {
        for bytes_max in [None, Some(1 << 40)] {
            let operation = Operation::Limit { bytes_max, eviction };
            commands.push(Command { key: b"", operation });
        }
    }
    commands.push(Command { key: b"", operation: Operation::KeyCount });
    commands.push(Command { key: b"", operation: Operation::Scan { cursor: 7, count: 10 } });
    commands
}

#[test]
fn every_command_survives_its_encoding() {
    for command in samples() {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        bytes.extend_from_slice(b"trailing");
        let (decoded, length) = Command::decode(&bytes).expect("a command");
        assert_eq!(decoded, command);
        assert_eq!(length, bytes.len() - 8);
    }
}

#[test]
fn every_prefix_is_truncated_and_no_byte_string_panics() {
    for command in samples() {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        for length in 0..bytes.len() {
            assert_eq!(Command::decode(&bytes[..length]), Err(DecodeError::Truncated));
            assert_eq!(Command::check(&bytes[..length]), Err(DecodeError::Truncated));
        }
        for position in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[position] ^= 1 << bit;
                let decoded = Command::decode(&damaged);
                assert_eq!(Command::check(&damaged), decoded.map(|(_, length)| length));
                if let Ok((command, length)) = decoded {
                    assert_eq!(Command::key(&damaged), Ok((command.key, length)));
                    assert_eq!(is_encoded_read(&damaged), command.operation.is_read());
                }
            }
        }
    }
    assert_eq!(Command::decode(&[200; 64]), Err(DecodeError::BadField));
    assert_eq!(
        Command::decode(&[200, 0, 0, 0, 0, 0, 0, 0]),
        Err(DecodeError::UnknownOperation(200))
    );
}

#[test]
fn a_set_is_written_without_fields_that_are_zero_and_still_read_with_them() {
    let command = |expiry| Command { key: b"k", operation: set(0, SetCondition::Always, expiry) };
    let mut bytes = Vec::new();
    command(Expiry::Never).encode(&mut bytes);
    assert_eq!(bytes, b"\x21\0\x01\0\x01\0\0\0kv");
    bytes.clear();
    command(Expiry::In(Millis(5))).encode(&mut bytes);
    assert_eq!(bytes, b"\x22\x08\x01\0\x01\0\0\0\x05\0\0\0\0\0\0\0kv");

    let in_older_logs = [&b"\x10\0\x01\0\x01\0\0\0"[..], &[0; 20], b"kv"].concat();
    assert_eq!(Command::decode(&in_older_logs), Ok((command(Expiry::Never), 30)));
}
