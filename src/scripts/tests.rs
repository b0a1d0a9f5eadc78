//! What scripts may do, and what becomes of values on their way into Lua and out of it.

use proto::resp::encode;
use proto::resp::request::RequestParser;

use super::*;

fn unhurried() -> Scripts {
    Scripts { time_limits: TimeLimits::AMPLE, ..Scripts::default() }
}

fn run(scripts: &mut Scripts, text: &str) -> Result<String, String> {
    run_with(scripts, text, b"a1")
}

/// Runs a script whose commands answer with the request's first argument, as it is in RESP; but
/// for `words`, which answers with the request.
fn run_with(scripts: &mut Scripts, text: &str, argument: &[u8]) -> Result<String, String> {
    run_with_all(scripts, text, &[argument])
}

fn run_with_all(scripts: &mut Scripts, text: &str, arguments: &[&[u8]]) -> Result<String, String> {
    let call = |request: &[u8], reply: &mut Vec<u8>| {
        let mut parser = RequestParser::default();
        parser.parse(request, usize::MAX).expect("a request");
        let words = parser.arguments(request);
        let first = words.get(1).unwrap_or(b"+OK\r\n");
        reply.extend_from_slice(if words.at(0) == b"words" { request } else { first });
    };
    let (mut request, mut parser) = (Vec::new(), RequestParser::default());
    encode::request(&mut request, &[&[&b"k1"[..], b"k2"], arguments].concat());
    parser.parse(&request, usize::MAX).expect("a request");
    let words = parser.arguments(&request);
    let given = Given { keys: words.before(2), arguments: words.from(2), version: Version::Resp2 };
    let text = text.as_bytes();
    let reply = scripts.run((digest_of(text), text), given, call);
    reply.map(|reply| String::from_utf8_lossy(&reply).replace("\r\n", " "))
}

#[test]
fn values_change_between_lua_and_resp_as_in_redis() {
    let mut scripts = unhurried();
    for (text, reply) in [
        ("return string.rep('', 2147483647)", "$0  "),
        ("local t = {} table.insert(t, 2) table.insert(t, 1, 1) return t", "*2 :1 :2 "),
        ("local t = {3, 1, 2} table.sort(t) return {table.remove(t, 1), t}", "*2 :1 *2 :2 :3 "),
        ("local t = {1, 2} table.sort(t, function(a, b) return a > b end) return t", "*2 :2 :1 "),
        ("return (('a=b'):gsub('(%w)=(%w)', '%2=%1'))", "$3 b=a "),
        ("return {xpcall(function() return 2, 3 end, error)}", "*3 :1 :2 :3 "),
        ("return {xpcall(function() error('a', 0) end, string.upper)}", "*2 $-1 $1 A "),
        ("return {unpack({1, 2, 3})}", "*3 :1 :2 :3 "),
        ("return {unpack({1, 2, 3}, 2)}", "*2 :2 :3 "),
        ("return {unpack({[0] = 7, 1, 2}, '0', 1)}", "*2 :7 :1 "),
        ("return select('#', unpack({}, nil, 3))", ":3 "),
        ("return (('ab'):rep(1e3):rep(1e3):find(('x'):rep(50)))", "$-1 "),
        ("local t = {1} return t[-2 ^ 31] == nil", ":1 "),
        ("return {('a b'):gsub('%w', {a = 1, b = false})}", "*2 $3 1 b :2 "),
        ("return {pcall(function(...) return ... end, 2, 3)}", "*3 :1 :2 :3 "),
        ("return {pcall(redis.call, 'x', '-BAD it is\\r\\n')}", "*2 $-1 $9 BAD it is "),
        ("return select(2, pcall(cjson.decode, 'x')):sub(1, 18)", "$18 ERR expected value "),
        ("return select(2, pcall(error, {code = 7})).code", ":7 "),
        ("ARGV = {7} return ARGV", "*1 :7 "),
        ("ARGV = nil ARGV = {8} return ARGV", "*1 :8 "),
        ("return {0, {1, nil, 3, 4, 5, 6, 7, 8, 9, 10}, 2}", "*3 :0 *1 :1 :2 "),
        ("return select('#', redis.pcall('x')) + select('#', redis.call('x'))", ":2 "),
        ("return 3.99", ":3 "),
        ("return -7", ":-7 "),
        ("return 'a\\0b'", "$3 a\0b "),
        ("return true", ":1 "),
        ("return false", "$-1 "),
        ("return nil", "$-1 "),
        ("", "$-1 "),
        ("return {1, 'two', {3}, nil, 5}", "*3 :1 $3 two *1 :3 "),
        ("return redis.status_reply('FINE')", "+FINE "),
        ("return {err = 'MINE it is'}", "-MINE it is "),
        ("return {KEYS[1], KEYS[2], ARGV[1], #KEYS, #ARGV}", "*5 $2 k1 $2 k2 $2 a1 :2 :1 "),
        ("return redis.call('x', ':5\\r\\n') + 1", ":6 "),
        ("return redis.call('x', '$-1\\r\\n') == false", ":1 "),
        ("return redis.call('x', '+OK\\r\\n')", "+OK "),
        ("return redis.call('x', '+OK\\r\\n').ok", "$2 OK "),
        ("return redis.call('x', '*3\\r\\n:1\\r\\n$1\\r\\nb\\r\\n*1\\r\\n:2\\r\\n')[3][1]", ":2 "),
        ("return redis.pcall('x', '-BAD it is\\r\\n').err", "$9 BAD it is "),
        ("return redis.pcall({}).err ~= nil and redis.pcall().err ~= nil", ":1 "),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709 "),
        ("return cjson.encode({a = {1, 2.5, 'x', cjson.null}})", "$22 {\"a\":[1,2.5,\"x\",null]} "),
        ("return cjson.decode('{\"a\":[1,{\"b\":7}]}').a[2].b", ":7 "),
        ("return cjson.decode('[null, true, -1, 2.5]')[1] == cjson.null", ":1 "),
        (r#"return cjson.encode('\255\1\n"') == '"\255\\u0001\\n\\""'"#, ":1 "),
        ("return {map = {a = 1}}", "*2 $1 a :1 "),
        ("return {{double = 2}, {double = 0.5}, {double = '2'}}", "*3 $1 2 $3 0.5 *0 "),
        ("#!lua flags=allow-stale\nreturn 1", ":1 "),
        ("return ('%d-%s'):format(4, ('x'):upper())", "$3 4-X "),
        (
            "return {string.byte('a'), math.floor(2.7), table.concat({1, 2}, ',')}",
            "*3 :97 :2 $3 1,2 ",
        ),
    ] {
        assert_eq!(run(&mut scripts, text).as_deref(), Ok(reply), "{text}");
    }
}

/// The replies are those that redis-server 7.0 gives.
#[test]
fn what_clients_compare_is_the_same_to_the_byte_as_in_redis() {
    let mut scripts = unhurried();
    for (text, reply) in [
        ("return redis.error_reply('NOT_FOUND it is')", "-NOT_FOUND it is "),
        ("return redis.error_reply('-my error')", "-my error "),
        ("return redis.error_reply('-LOCKED')", "-ERR LOCKED "),
        ("return cjson.decode('223221110.21323866') == 223221110.21323866", ":1 "),
        (r"return cjson.encode('a/b\127')", r#"$12 "a\/b\u007f" "#),
        ("return #cjson.encode(cjson.decode(('['):rep(127) .. 1 .. (']'):rep(127)))", ":255 "),
        (r"return {big_number = '12\n3'}", "$4 12 3 "),
        ("return {verbatim_string = {format = 'txt', string = 'a'}}", "$1 a "),
        ("math.randomseed('5') return {math.random(1000), math.random(1000)}", "*2 :525 :273 "),
        (
            "math.randomseed(5) return {math.random(-9.5, 990), math.random() * 1e3}",
            "*2 :515 :272 ",
        ),
    ] {
        assert_eq!(run(&mut scripts, text).as_deref(), Ok(reply), "{text}");
    }
    let raised = run(&mut scripts, "error({err = 'NOT_FOUND it is'})").expect_err("an error");
    assert!(raised.starts_with("NOT_FOUND it is"), "{raised}");
}

#[test]
fn each_core_draws_random_numbers_of_its_own() {
    const DRAW: &str = "return {math.random(1e9), math.random(1e9)}";
    let mut cores = [unhurried(), unhurried()];
    let [one, other] = cores.each_mut().map(|scripts| run(scripts, DRAW));
    assert_ne!(one, other);
    for scripts in &mut cores {
        run(scripts, "math.randomseed(5)").expect("a reply");
    }
    let [one, other] = cores.each_mut().map(|scripts| run(scripts, DRAW).expect("a reply"));
    assert_eq!(one, other);
}

#[test]
fn a_script_may_return_any_number_of_strings() {
    let mut scripts = unhurried();
    let all = "local all = {} for i = 1, 20000 do all[i] = 'x' .. i end ";
    let reply = run(&mut scripts, &format!("{all} return all")).expect("a reply");
    assert!(reply.starts_with("*20000 $2 x1 ") && reply.ends_with(" $6 x20000 "));
    let length = run(&mut scripts, &format!("{all} return #cjson.decode(cjson.encode(all))"));
    assert_eq!(length.as_deref(), Ok(":20000 "));
}

#[test]
fn a_script_that_fails_says_why_in_one_line_with_a_code() {
    let mut scripts = unhurried();
    for (text, part) in [
        ("return (", "ERR Error compiling script (new function): "),
        ("return redis.call('x', '-BAD it is\\r\\n')", "BAD it is script: "),
        ("error('oh')", "ERR user_script:1: oh script: "),
        ("error({err = 'MINE it is'})", "MINE it is script: "),
        ("return math.random(0)", "ERR bad argument to 'random' (interval is empty)"),
        ("return nothing.x", "nonexistent global variable 'nothing'"),
        ("x = 1", "Script attempted to create global variable 'x'"),
        ("string.format = nil", "Attempt to modify a readonly table"),
        ("return ('x'):rep(1e9)", "memory"),
        ("return redis.call('x', '')", "ERR the command has no reply"),
        ("pcall(cjson.decode, '[') return #('x'):rep(1e3):rep(6e4)", "memory"),
        ("return #redis.call('x', '*1000000\\r\\n' .. ('+\\r\\n'):rep(1e6))", "memory"),
        ("local t = {} t[1] = t return t", "ERR the script returns too much"),
        (
            "local t = {} for i = 1, 30 do t = {t, t} end return t",
            "ERR the script returns too much",
        ),
        ("local t = {} t[1] = t return cjson.encode(t)", "ERR the script returns too much"),
        ("local t = {} for i = 1, 30 do t = {t, t} end return cjson.encode(t)", "too much"),
        (
            "return (('a'):rep(40)):find(('a-'):rep(28) .. 'b')",
            "ERR this pattern may take too long",
        ),
        ("return string.find(('('):rep(4e5), '%b()')", "ERR this pattern may take too long"),
        ("return (('a'):rep(1e6)):find(('a'):rep(5e5) .. 'b', 1, true)", "this pattern may take"),
        ("return string.gfind(('a'):rep(1e5), '.-x')", "ERR this pattern may take too long"),
        ("return (('^'):rep(1e5)):gmatch('^.-x')", "ERR this pattern may take too long"),
        (&format!("local a return {} a", "a or ".repeat(9_000)), "ERR a script has up to 8192"),
        ("return #cjson.decode('[' .. ('{\"\":0},'):rep(1e6) .. '0]')", "memory"),
        ("return cjson.decode('1 2')", "trailing characters"),
        ("return string.find('', ('a*'):rep(2e5))", "ERR this pattern may take too long"),
        ("return (('a'):rep(1e6):gsub('', ('%0'):rep(1e6)))", "ERR this pattern may take too long"),
        (
            "local s = ('x'):rep(1e3):rep(1e3) local t = {} for i = 1, 100 do t[i] = s end \
             return redis.call('x', ':1\\r\\n', unpack(t))",
            "ERR the arguments of this call are too long",
        ),
        ("return {unpack({1, 2, 3}, 0, 2 ^ 31 - 1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, '-2', '2147483647')}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, -2 ^ 31)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, 2 ^ 31, 1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, 1 - 2 ^ 30, 2 ^ 30 - 1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, nil, 2 ^ 31 - 1)}", "too many results to unpack"),
        ("return (('a'):rep(1e3):rep(1e3):gsub('()', '%1'))", "ERR this pattern may take too long"),
        ("return (('a'):rep(1e3):rep(2e3):gsub('(a)', '%1'))", "this pattern may take too long"),
        ("table.insert({}, -5e6, 1)", "ERR this list is too long"),
        ("table.insert({}, 2 ^ 32 - 5e6, 1)", "ERR this list is too long"),
        ("local t = {} for i = 23, 0, -1 do t[2 ^ i] = 1 end table.remove(t, 1)", "is too long"),
        ("return string.gsub(('a'):rep(1e5), '.-x', '')", "ERR this pattern may take too long"),
    ] {
        let error = run(&mut scripts, text).expect_err(text);
        assert!(error.contains(part), "{text}: {error}");
        assert!(!error.contains(['\r', '\n']) && error.split(' ').next() != Some(""), "{error}");
        assert_eq!(run(&mut scripts, "return 1").as_deref(), Ok(":1 "), "after {text}");
    }
}

#[test]
fn a_script_that_never_ends_is_ended_and_the_next_one_runs() {
    let mut scripts = Scripts::default();
    for text in [
        "while true do end",
        "local function endless() while true do end end xpcall(endless, endless)",
        "while true do pcall(function() while true do end end) end",
        "while true do redis.pcall('x', ':1\\r\\n') end",
        "while true do local s = ('x'):rep(1e6) end",
    ] {
        scripts.time_limits = TimeLimits::default();
        let error = run(&mut scripts, text).expect_err(text);
        assert!(error.starts_with("ERR the script takes too long"), "{text}: {error}");
        assert!(!error.contains(['\r', '\n']), "{error}");
        scripts.time_limits = TimeLimits::AMPLE;
        let next = run(&mut scripts, "for i = 1, 100 do end return 1");
        assert_eq!(next.as_deref(), Ok(":1 "), "after {text}");
    }
}

/// Each step of these takes milliseconds, and all of them minutes. The second catches its errors.
#[test]
fn a_script_is_ended_within_a_loop_of_the_library() {
    for work in [
        "s:gsub('.', string.gmatch(('a'):rep(1e3), '.-x'))",
        "s:gsub('.', setmetatable({s:sub(4e6), type}, {__index = pcall, __call = cjson.encode}))",
        "local list = {} for i = 1, 500 do list[i] = s end table.sort(list)",
    ] {
        let (done, outcome) = std::sync::mpsc::channel();
        let text = format!("local s = '\\0' for i = 1, 22 do s = s .. s end {work}");
        std::thread::spawn(move || done.send(run(&mut Scripts::default(), &text)));
        let outcome = outcome.recv_timeout(Duration::from_secs(60)).expect("it ends");
        let error = outcome.expect_err(work);
        assert!(error.starts_with("ERR the script takes too long"), "{error}");
    }
}

/// They differ only where Lua's hash does not look, and would take a minute to become strings.
#[test]
fn a_script_is_ended_while_it_is_given_many_strings_that_are_alike() {
    let alike = |number: u32| {
        let mut text = vec![b'x'; 200];
        text[194..199].copy_from_slice(format!("{number:05}").as_bytes());
        text
    };
    let texts: Vec<_> = (0..60_000).map(alike).collect();
    let texts: Vec<_> = texts.iter().map(Vec::as_slice).collect();
    let mut reply = Vec::new();
    encode::request(&mut reply, &texts);
    for outcome in [
        run_with_all(&mut Scripts::default(), "return 1", &texts),
        run_with(&mut Scripts::default(), "return #redis.call('x', ARGV[1])", &reply),
    ] {
        assert!(outcome.is_err_and(|error| error.starts_with("ERR the script takes too long")));
    }
}

/// An error of the host has a finalizer, which is called while a reply or JSON becomes a value.
#[test]
fn a_script_whose_calls_are_as_deep_as_can_be_keeps_its_limit_of_memory() {
    let mut scripts = unhurried();
    for call in ["redis.call('x')", "cjson.decode('[]')"] {
        let text = format!(
            "local _, garbage = xpcall(cjson.decode, function(error) return error end) \
             local function dive() \
               if not pcall(dive) and garbage then garbage = nil for i = 1, 2e4 do {call} end end \
             end dive() return #('x'):rep(1e3):rep(6e4)"
        );
        assert!(run(&mut scripts, &text).expect_err(call).contains("memory"));
        assert_eq!(run(&mut scripts, "return redis.call('x')").as_deref(), Ok("+OK "));
    }
}

/// It would come to its end before the count of instructions lets anybody look at the clock.
#[test]
fn a_script_is_ended_between_few_instructions_that_are_long() {
    let text = "local s = ('\\0'):rep(1e3):rep(2e3) for i = 1, 1000 do local _ = s < s end";
    let error = run(&mut Scripts::default(), text).expect_err(text);
    assert!(error.starts_with("ERR the script takes too long"), "{error}");
}

/// Only between calls is the time looked at. An error tells where it arose.
#[test]
fn a_sort_that_may_take_long_compares_in_lua_so_that_it_can_be_ended() {
    for (list, is_in_lua) in [
        ("{1, 'a'}", false),
        ("{'a', 1}", true),
        ("{1, 'a', (('x'):rep(510)):byte(1, -1)}", false),
        ("{1, 'a', (('x'):rep(511)):byte(1, -1)}", true),
    ] {
        let error = run(&mut unhurried(), &format!("table.sort({list})")).expect_err(list);
        assert!(error.contains("attempt to compare"), "{error}");
        assert_eq!(error.contains("prelude:"), is_in_lua, "{list}: {error}");
    }
}

#[test]
fn replacements_from_a_table_are_looked_up_in_lua_so_that_they_can_be_ended() {
    let text = "('a'):gsub('.', setmetatable({}, {__index = function() error('here', 2) end}))";
    assert!(run(&mut unhurried(), text).is_err_and(|error| error.contains("prelude:")));
}

#[test]
fn searches_that_are_quick_are_not_refused_for_their_number() {
    let text = "local n = 0 for i = 1, 1000 do \
                n = n + #(' ' .. ('x'):rep(100)):match('^%s*(.-)%s*$') end return n";
    assert_eq!(run(&mut unhurried(), text).as_deref(), Ok(":100000 "));
}

#[test]
fn a_pattern_that_was_admitted_is_refused_where_it_may_take_longer() {
    for (admitted, refused) in [
        ("('x'):find('.-x')", "long:find('.-x')"),
        ("long:find('.-x', 1, true)", "long:find('.-x')"),
        ("long:match('^.-x')", "long:gmatch('^.-x')"),
        ("long:gsub('y', '')", "long:gsub('y', ('%0'):rep(128))"),
    ] {
        let mut scripts = unhurried();
        let mut search =
            |call| run(&mut scripts, &format!("local long = ('x'):rep(1e5) return {call}"));
        search(admitted).expect(admitted);
        assert!(search(refused).expect_err(refused).contains("this pattern may take too long"));
    }
}

#[test]
fn patterns_that_were_admitted_take_little_memory() {
    let mut scripts = unhurried();
    for (count, bytes) in [(20_000, 200), (200, 20_000)] {
        let text = format!("for i = 1, {count} do string.find('', ('x'):rep({bytes}) .. i) end");
        run(&mut scripts, &text).expect("all are admitted");
        let lua = &scripts.machine.as_ref().expect("the machine is kept").lua;
        lua.gc_collect().expect("collected");
        assert!(lua.used_memory() < 1 << 20, "{count} of {bytes} bytes");
    }
}

#[test]
fn numbers_reach_commands_with_all_their_digits() {
    let text = "return table.concat(redis.call('words', 0, 9, 10, -1, -10, 2 ^ 53, -2 ^ 63, 0.1, \
                1798761600.123456, 1e-5, 1e-7, 1e19, -1 / 0), ' ', 2)";
    let words = " 0 9 10 -1 -10 9007199254740992 -9223372036854775808 0.1 1798761600.123456 \
                 0.00001 0.0000001 10000000000000000000 -inf ";
    let reply = run(&mut unhurried(), text).expect("a reply");
    assert!(reply.ends_with(words), "{reply}");
}

#[test]
fn a_table_is_an_array_in_json_if_it_has_nothing_but_elements_with_few_gaps() {
    let mut scripts = unhurried();
    for (table, json) in [
        ("{}", "{}"),
        ("{true, false, -1, {}}", "[true,false,-1,{}]"),
        ("{[2] = 2, [1] = 1}", "[1,2]"),
        ("{1, nil, 3}", "[1,null,3]"),
        ("{[2] = 2}", "[null,2]"),
        ("{[11] = 2}", r#"{"11":2}"#),
        ("{[0] = 2}", r#"{"0":2}"#),
        ("{1, nil, 3, a = 4}", r#"{"1":1,"3":3,"a":4}"#),
        ("{1, [1.5] = 'a\\nb\"c'}", r#"{"1":1,"1.5":"a\nb\"c"}"#),
    ] {
        let reply = run(&mut scripts, &format!("return cjson.encode({table})"));
        assert_eq!(reply, Ok(format!("${} {json} ", json.len())));
    }
}

#[test]
fn nothing_is_left_behind_for_the_next_script() {
    let mut scripts = unhurried();
    for text in [
        "KEYS[1] = 'other' KEYS = nil redis.call = nil",
        "getmetatable('').__index.upper = nil",
        "redis = nil",
        "server.call = nil",
        "KEYS = nil ARGV = nil error('early')",
        "table.insert(math, 'left')",
        "table.insert(redis, 7, 'left')",
        "setmetatable(string, {})",
        "rawset(string, 'upper', nil)",
        "rawset(redis, 'call', 1)",
        "bit.band = nil",
        "setfenv(1, {})",
        "loadstring('x = 1')()",
        "os.exit()",
        "coroutine.wrap(function() end)()",
    ] {
        drop(run(&mut scripts, text));
        let left = run(&mut scripts, "return next(math) or next(redis)");
        assert_eq!(left.as_deref(), Ok("$-1 "), "after {text}");
        let still =
            "return {KEYS[1], redis.call('x', ':1\\r\\n'), ('a'):upper(), string.upper('b')}";
        assert_eq!(
            run(&mut scripts, still).as_deref(),
            Ok("*4 $2 k1 :1 $1 A $1 B "),
            "after {text}"
        );
    }
}

#[test]
fn a_script_that_takes_much_memory_leaves_enough_for_the_others() {
    let mut scripts = unhurried();
    let much = "local t = {} for i = 1, 20 do t[i] = ('x'):rep(1e6) .. i end return #t";
    for round in 0..5 {
        assert_eq!(run(&mut scripts, much).as_deref(), Ok(":20 "), "round {round}");
        // Each leaves garbage, and the longer ones are kept compiled for a while.
        for number in 0..3_000 {
            let text = format!("return #(ARGV[1] .. ('{number}'):rep(1000))");
            assert!(run(&mut scripts, &text).is_ok(), "round {round}, {number}");
        }
        for number in 0..20 {
            let text = format!("return #'{number}{}'", "x".repeat(900_000));
            assert!(run(&mut scripts, &text).is_ok(), "round {round}, {number}");
        }
    }
}

#[test]
fn arguments_count_as_memory_while_their_script_runs_and_no_longer() {
    let mut scripts = unhurried();
    let mut length_of = |bytes| {
        let reply = run_with(&mut scripts, "return #ARGV[1]", &vec![0; bytes]);
        let machine = scripts.machine.as_ref().expect("the machine is kept");
        assert!(machine.lua.used_memory() < MEMORY_BYTES_KEPT);
        reply
    };
    assert_eq!(length_of(10_000_000), Ok(":10000000 ".to_owned()));
    assert!(length_of(MEMORY_BYTES_MAX).expect_err("too much").contains("memory"));
}

#[test]
fn more_scripts_than_a_core_keeps_compiled_still_run() {
    let mut scripts = unhurried();
    for number in 0..COMPILED_MAX + 10 {
        let reply = run(&mut scripts, &format!("return {number}"));
        assert_eq!(reply, Ok(format!(":{number} ")));
    }
}

#[test]
fn a_call_may_have_as_many_arguments_however_many_scripts_are_kept() {
    let mut scripts = unhurried();
    for number in 1..COMPILED_MAX {
        run(&mut scripts, &format!("return {number}")).expect("a number");
    }
    let many = "local t = {} for i = 1, 7500 do t[i] = 'a' .. i end \
                return redis.call('x', ':1\\r\\n', unpack(t))";
    assert_eq!(run(&mut scripts, many).as_deref(), Ok(":1 "));
}

/// What a script's expression comes to, as text; strings in hexadecimal digits.
fn shown(scripts: &mut Scripts, expression: &str) -> String {
    let text = format!(
        "local function digits(byte) return ('%02x'):format(byte:byte()) end \
         local all = {{{expression}}} \
         for place, one in pairs(all) do \
           all[place] = type(one) == 'string' and one:gsub('.', digits) or tostring(one) end \
         return {{ok = table.concat(all, ' ')}}"
    );
    run(scripts, &text).unwrap_or_else(|error| error).trim_matches(['+', ' ']).to_owned()
}

#[test]
fn the_libraries_of_redis_make_the_same_bytes_and_numbers() {
    let mut scripts = unhurried();
    for (expression, values) in [
        ("bit.band(255, 0x1f0, '0x3c'), bit.bor(1, 2), bit.bxor(3, 1), bit.bnot(0)", "48 3 2 -1"),
        ("bit.tobit(2 ^ 32 + 5), bit.lshift(1, 63), bit.rshift(-1, 28)", "5 -2147483648 15"),
        ("bit.arshift(-256, 4), bit.rol(2 ^ 31, 1), bit.bswap(1)", "-16 1 16777216"),
        ("bit.tohex(0xabc, -2) == 'BC', bit.tohex(-1, -2 ^ 31) == 'FFFFFFFF'", "true true"),
        ("struct.pack('dLc0', 1, 2, 'ab')", "000000000000f03f02000000000000006162"),
        ("struct.unpack('dLc0', struct.pack('dLc0', 1.5, 2, 'ab'))", "1.5 6162 19"),
        ("struct.pack('>hI3xs', -2, 7, 'a'), struct.size('!bdbh')", "fffe000007006100 20"),
        ("struct.unpack('>i2Bs', 'x\\255\\254\\255a\\0', 2)", "-2 255 61 7"),
        ("cmsgpack.pack(1, -33, 300, 0.5, 'a', {}, nil)", "01d0dfcd012cca3f000000a16190c0"),
        ("cmsgpack.pack({1, {a = true}}, {[2] = 1})", "920181a161c3810201"),
        (
            "cmsgpack.unpack(cmsgpack.pack(0.1, '\\255', false, 2 ^ 40))",
            "0.1 ff false 1099511627776",
        ),
        ("cmsgpack.unpack(cmsgpack.pack({a = {7, 8}})).a[2]", "8"),
        ("cmsgpack.unpack_one('\\1\\2\\3', 1)", "2 2"),
        ("cmsgpack.unpack_limit('\\1\\2\\3', 5, 1)", "-1 2 3"),
        ("rawset({}, 1, 5)[1], redis.REDIS_VERSION_NUM", "5 459264"),
    ] {
        assert_eq!(shown(&mut scripts, expression), values, "{expression}");
    }
}

#[test]
fn what_the_libraries_cannot_do_is_an_error_of_the_script() {
    let mut scripts = unhurried();
    let many = "local t, s = {}, ('x'):rep(1e6) for i = 1, 100 do t[i] = s end return";
    for (text, part) in [
        ("return bit.band({})", "bad argument"),
        ("return struct.pack('c3', 'a')", "string too short"),
        ("return struct.pack('i33', 1)", "up to 32 bytes"),
        ("return struct.pack('!0i', 1)", "power of 2"),
        ("return struct.size('c99999999999')", "too large"),
        ("return struct.pack(('x'):rep(1e6))", "too long"),
        (&format!("{many} struct.pack(('s'):rep(100), unpack(t))"), "too long"),
        ("return struct.unpack('Lc0', ('\\255'):rep(9))", "previous size"),
        ("return struct.unpack('Bc0', '\\9a')", "too short"),
        ("return struct.unpack('s', 'a')", "too short"),
        ("return struct.unpack('!i', 'a', 2 ^ 62)", "too short"),
        ("return struct.unpack(('c'):rep(9e3), ('a'):rep(9e3))", ""),
        (&format!("{many} cmsgpack.pack(t)"), "too much"),
        ("local t = {} for i = 1, 9 do t[i] = t end return cmsgpack.pack(t)", "too much"),
        ("return cmsgpack.unpack('\\129\\192\\1')", "nil or NaN"),
        ("return cmsgpack.unpack('\\129\\202\\127\\192\\0\\0\\1')", "nil or NaN"),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "depth"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255')", ""),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", ""),
        ("return cmsgpack.unpack(('\\1'):rep(1e5))", "too many results"),
        ("return cmsgpack.unpack(('\\144'):rep(1e5))", ""),
        ("return #cmsgpack.unpack('\\221\\0\\16\\0\\0' .. ('\\144'):rep(2 ^ 20))", "memory"),
        ("return cmsgpack.unpack_one('a', 2)", "beyond"),
    ] {
        let error = run(&mut scripts, text).expect_err(text);
        assert!(error.contains(part), "{text}: {error}");
        assert_eq!(run(&mut scripts, "return 1").as_deref(), Ok(":1 "), "after {text}");
    }
}

#[test]
fn as_many_arguments_as_lua_has_room_for_end_no_more_than_their_script() {
    let mut scripts = unhurried();
    for count in 7_960..8_000 {
        let all =
            format!("local t = {{}} for i = 1, {count} do t[i] = {{{{{{'a'}}, a = {{}}}}}} end");
        drop(run(&mut scripts, &format!("{all} return cmsgpack.pack(unpack(t))")));
        drop(run(&mut scripts, &format!("cmsgpack.unpack(('\\145\\144'):rep({count}))")));
        let all = format!("local t = {{}} for i = 1, {count} do t[i] = 'a' end");
        drop(run(&mut scripts, &format!("{all} return struct.pack(('s'):rep(#t), unpack(t))")));
        drop(run(&mut scripts, &format!("{all} return redis.call('words', unpack(t))")));
        assert_eq!(run(&mut scripts, "return 1").as_deref(), Ok(":1 "), "after {count}");
    }
}
