//! Tests of configuration parsing for all three roles, with files as people write them.

use cairn_core_types::id::Durability;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::file::{Settings, parse};
use super::*;

fn read<T: Settings>(text: &str) -> Result<T, String> {
    parse(Path::new("f.yaml"), text.as_bytes()).map_err(|error| error.to_string())
}

fn master(text: &str) -> MasterOptions {
    read(text).unwrap_or_else(|message| panic!("{text:?}: {message}"))
}

fn chunkserver(text: &str) -> ChunkserverOptions {
    read(text).unwrap_or_else(|message| panic!("{text:?}: {message}"))
}

fn client(text: &str) -> ClientOptions {
    read(text).unwrap_or_else(|message| panic!("{text:?}: {message}"))
}

fn example(name: &str) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs").join(name);
    std::fs::read_to_string(file).expect("the example file exists")
}

/// Returns an example file with all keys uncommented. A commented key follows the `#` directly or is
/// indented; prose follows a single space.
fn uncommented(name: &str) -> String {
    let line = |line: &str| match line.strip_prefix('#') {
        Some(key) if !key.starts_with(' ') || key.starts_with("  ") => format!("{key}\n"),
        _ => format!("{line}\n"),
    };
    example(name).lines().map(line).collect()
}

/// Examples must be fully commented out. Packages install them where other releases, which may not know every
/// key, read them too. A line that the user adds must also not be a duplicate.
#[test]
fn examples_set_nothing() {
    for name in ["master.yaml", "chunkserver.yaml", "client.yaml"] {
        let first_setting =
            example(name).lines().find(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned);
        assert_eq!(first_setting, None, "{name}");
    }
}

#[test]
fn examples_spell_out_the_defaults() {
    assert_eq!(master(&uncommented("master.yaml")), MasterOptions::default());
    assert_eq!(chunkserver(&uncommented("chunkserver.yaml")), ChunkserverOptions::default());
    assert_eq!(client(&uncommented("client.yaml")), ClientOptions::default());
}

#[test]
fn examples_name_every_key() {
    fn assert_names_every_key<T: Settings>(name: &str) {
        let text = uncommented(name);
        for key in reader::keys::<T>().iter().flat_map(|(_, keys)| keys.iter()) {
            assert!(
                text.lines().any(|line| line.trim_start().starts_with(&format!("{key}:"))),
                "{name}: {key}"
            );
        }
    }
    assert_names_every_key::<MasterOptions>("master.yaml");
    assert_names_every_key::<ChunkserverOptions>("chunkserver.yaml");
    assert_names_every_key::<ClientOptions>("client.yaml");
}

#[test]
fn units_work_in_the_file_and_in_its_section() {
    let read = chunkserver(
        "payload_bytes: 1GiB\ntuning:\n  reserve_bytes: 1GB\n  quarantine_ms: 1h\n  reconnect_ms: 250\n",
    );
    assert_eq!((read.payload_bytes, read.tuning.reserve_bytes), (1 << 30, 1_000_000_000));
    assert_eq!((read.tuning.quarantine_ms, read.tuning.reconnect_ms), (3_600_000, 250));
    assert_eq!(client("tuning: { write_window_bytes: 32MiB }").tuning.write_window_bytes, 32 << 20);
}

#[test]
fn empty_file_or_value_yields_defaults() {
    for text in [
        "",
        "# nothing\n\n",
        "---\n",
        "---\n# nothing\n...\n",
        "\u{feff}",
        "log_filter:\n",
        "tuning:\n",
        "tuning: {}",
        "{}",
    ] {
        assert_eq!(master(text), MasterOptions::default(), "{text:?}");
        assert_eq!(
            read::<MasterOptions>(&text.replace('\n', "\r\n")),
            Ok(MasterOptions::default()),
            "{text:?}"
        );
    }
    assert_eq!(chunkserver("masters:\nrack: ~\nconnections: null\n"), ChunkserverOptions::default());
    assert_eq!(master("http_listen: \"\"\n").http_listen, "");
    // An empty `data` is an error, so that no cluster is created in a directory that the user did not name.
    for text in ["data:\n", "data: ~\n", "data:\n#  - /srv/disk1\nlog_filter: warn\n", "<<: {data: }\n"] {
        let message =
            [read::<MasterOptions>(text).unwrap_err(), read::<ChunkserverOptions>(text).unwrap_err()];
        assert!(
            message.iter().all(|message| message.contains("line 1: data: no directory is named")),
            "{message:?}"
        );
    }
}

#[test]
fn string_values_are_not_coerced_to_other_types() {
    for rack in ["12", "012", "1e3", "no", "true", "0x10", "2026-12-21", "r 1"] {
        assert_eq!(chunkserver(&format!("rack: {rack}\n")).rack, rack);
    }
    assert_eq!(chunkserver("rack: 'null'\n").rack, "null");
    assert_eq!(chunkserver("rack: !!str null\n").rack, "null");
    assert_eq!(client("user: 1000\ngroups: 100\n").groups, ["100"]);
}

#[test]
fn booleans_accept_common_spellings() {
    for (word, intended) in
        [("yes", true), ("On", true), ("true", true), ("no", false), ("off", false), ("\"false\"", false)]
    {
        assert_eq!(master(&format!("require_formatted: {word}\n")).require_formatted, intended, "{word}");
    }
    let message = read::<MasterOptions>("require_formatted: maybe\n").unwrap_err();
    assert_eq!(
        message,
        "f.yaml: line 1: require_formatted: \"maybe\" is neither yes nor no; give true or false"
    );
}

#[test]
fn secure_and_closed_are_one_setting_and_must_agree() {
    for (text, closed) in [
        ("secure: true\n", true),
        ("secure: false\n", false),
        ("closed: true\n", true),
        ("closed: yes\nsecure: true\n", true),
        ("secure: off\nclosed: false\n", false),
        ("closed:\nsecure: true\n", true),
        ("closed: true\nsecure:\n", true),
    ] {
        assert_eq!(master(text), MasterOptions { closed, ..MasterOptions::default() }, "{text:?}");
    }
    for (text, start) in [
        ("closed: false\nsecure: true\n", "f.yaml: line 2: secure: contradicts `closed` in line 1"),
        ("secure: false\nclosed: true\n", "f.yaml: line 1: secure: contradicts `closed` in line 2"),
        ("secure: maybe\n", "f.yaml: line 1: secure: \"maybe\""),
        ("closed: true\nsecure: maybe\n", "f.yaml: line 2: secure: \"maybe\""),
    ] {
        let error = read::<MasterOptions>(text).unwrap_err();
        assert!(error.starts_with(start), "{text:?}: {error}");
    }
    assert!(read::<ChunkserverOptions>("secure: true\n").is_err());
}

#[test]
fn single_value_is_accepted_as_a_list() {
    assert_eq!(chunkserver("data: /srv/a\n").data, [Path::new("/srv/a")]);
    assert_eq!(
        chunkserver("data: [/srv/a, '/srv/b,c']\n").data,
        [Path::new("/srv/a"), Path::new("/srv/b,c")]
    );
    for text in [
        "masters: a:1, b:2\n",
        "masters: a:1,b:2\n",
        "masters: [a:1, b:2]\n",
        "masters:\n- a:1\n- b:2\n",
        "masters:\n  - a:1,b:2\n",
    ] {
        assert_eq!(chunkserver(text).masters, ["a:1", "b:2"], "{text}");
        assert_eq!(client(text).masters, ["a:1", "b:2"], "{text}");
    }
    let message = read::<ChunkserverOptions>("data: /srv/a,/srv/b\n").unwrap_err();
    assert!(message.contains("line 1: data: ") && message.contains("in a line of its own"), "{message}");
    let message = read::<ChunkserverOptions>("masters:\n  - a:1\n  -\n").unwrap_err();
    assert!(message.contains("line 3: masters: an entry is empty"), "{message}");
}

#[test]
fn other_masters_excludes_own_address() {
    let text = "masters: [m1:7400, m2:7400]\nadvertise: m2:7400\nlisten: 0.0.0.0:7400\n";
    let options = master(text);
    assert_eq!(options.other_masters(options.own_address()).collect::<Vec<_>>(), ["m1:7400"]);
    let alone = master("masters: 127.0.0.1:7400\n");
    assert_eq!(alone.other_masters(alone.own_address()).next(), None);
}

#[test]
fn references_and_merged_sections_are_followed() {
    let text = "tuning: &t\n  heartbeat_ms: &h 2s\n  block_report_ms: *h\n";
    assert_eq!(master(text).tuning.block_report_ms, 2000);
    let text = "tuning:\n  <<: [{ heartbeat_ms: 1s, lease_ms: 8s }, { lease_ms: 9s }]\n  heartbeat_ms: 2s\n";
    let tuning = master(text).tuning;
    assert_eq!((tuning.heartbeat_ms, tuning.lease_ms), (2000, 8000));
}

#[test]
fn durability_is_case_insensitive() {
    for (word, intended) in [
        ("sync", Durability::Sync),
        ("Sync", Durability::Sync),
        ("async", Durability::Async),
        ("ASYNC", Durability::Async),
    ] {
        assert_eq!(client(&format!("tuning:\n  durability: {word}\n")).tuning.durability, intended);
    }
    let message = read::<ClientOptions>("tuning:\n  durability: lazy\n").unwrap_err();
    assert_eq!(message, "f.yaml: line 2: tuning.durability: \"lazy\" is not one of: async, sync");
}

/// An invalid list entry is reported with its key and line, and with the valid values.
#[test]
fn invalid_list_entry_is_reported_with_its_line() {
    for media in ["nvme", "[hdd, nvme]"] {
        let message = read::<ChunkserverOptions>(&format!("rack: r\nmedia: {media}\n")).unwrap_err();
        assert!(message.starts_with("f.yaml: line 2: media: ") && message.contains("`ssd`"), "{message}");
    }
}

#[test]
fn refusals() {
    let mut transcript = String::new();
    for text in [
        "listen_htp: x\n",
        "listen: 127.0.0.1:1\nlog-format: text\n",
        "undelete_ms: 5s\n",
        "tuning:\n  undelete: 5\n",
        "tuning:\n  listen: 127.0.0.1:1\n",
        "rack: r1\n",
        "colour: blue\n",
        "log_format: xml\n",
        "log_format: text\nlog_format: json\n",
        "log_format:text\n",
        "listen: 127.0.0.1:1\nlog_format:text\n",
        "log_format:text\nlisten: 127.0.0.1:1\n",
        "log_format = text\n",
        "tuning:\n\tundelete_ms: 5000\n",
        "tuning:\n  undelete_ms: 5000\n\tlease_ms: 5000\n",
        "tuning:\nundelete_ms: 5000\n",
        "tuning: 5\n",
        "tuning:\n  undelete_ms: often\n",
        "tuning:\n  undelete_ms: [5]\n",
        "tuning:\n  undelete_ms: -1\n",
        "tuning:\n  heartbeat_ms: -1s\n",
        "tuning:\n  heartbeat_ms: 99999999999999999999999\n",
        "tuning:\n  heartbeat_ms: 2d\n",
        "tuning:\n  heartbeat_ms: 20s\n",
        "tuning:\n  dead_after_ms: 1s\n",
        "tuning:\n  replication: 300\n",
        "tuning:\n  replication: 0\n",
        "tuning:\n  chunk_bytes: 64M\n",
        "tuning:\n  chunk_bytes: 5000\n",
        "tuning:\n  chunk_bytes: -5\n",
        "disk_threads: 70000\n",
        "disk_threads: 2.0\n",
        "listen: [::1]:7400\n",
        "listen: *:7400\n",
        "listen: a: b\n",
        "listen: [\n",
        "listen: 'x\n",
        "listen: \"a\\cb\"\n",
        "listen: {a: 1}\n",
        "listen: *here\n",
        "data: !include other.yaml\n",
        "- listen: x\n",
        "nothing\n",
        "```yaml\nlog_filter: a\n```\n",
        "listen:\u{a0}127.0.0.1:1\n",
        "log_filter: a\n---\nlog_filter: b\n",
        "a: &a [*a]\n",
        "{log_filter: a\n",
    ] {
        let message = read::<MasterOptions>(text).expect_err(text);
        for jargon in ["expected", "serde", "scalar", "u64", "u16", "struct", "field", "variant", "mapping"] {
            assert!(!message.contains(jargon), "{text:?}: {message}");
        }
        transcript.push_str(&format!(
            "{}\n    {}\n",
            text.trim_end().replace('\n', "⏎").replace('\t', "→"),
            message.replace("f.yaml: ", "")
        ));
    }
    insta::assert_snapshot!(transcript);
}

#[test]
fn an_invisible_character_is_reported_on_its_own_line() {
    // Each `_` stands for the character, where it does harm in only one line.
    for (template, line) in [
        ("# a_comment\nrack:_r1\n\n\n# another\nlisten: 127.0.0.1:1\n", 2),
        ("rack: 'r_1'\ntuning:\n  quarantine-ms: 1s\n\n__heartbeat-ms: 1s\n", 5),
        ("rack: r1\n_\n\n\nlisten: 127.0.0.1:1\n", 2),
        ("rack: r1\n_# a comment\n\n\nlisten: 127.0.0.1:1\n", 2),
        ("masters:\n  - a:1\n  -_b:1\n\n  - c:1\n", 3),
    ] {
        for (character, name) in
            [("\u{a0}", "no-break space"), ("\u{202f}", "U+202F"), ("\u{3000}", "U+3000")]
        {
            for end in ["\n", "\r\n", "\r"] {
                let text = template.replace('_', character).replace("-ms", "_ms").replace('\n', end);
                let message = read::<ChunkserverOptions>(&text).expect_err(&text);
                assert!(
                    message.contains(&format!("line {line}: ")) && message.contains(name),
                    "{text:?}: {message}"
                );
            }
        }
    }
    let message = |text| read::<ChunkserverOptions>(text).expect_err(text);
    assert!(
        message("rack: r1\n\u{200b}listen: a:1\n")
            .contains("line 2: the line has the invisible character U+200B")
    );
    assert!(message("\nrack: r1\u{a0}# the first\n").contains("line 2: the line has a no-break space"));
    assert!(message("rack: r\u{a0}1\nlisten: [\n").contains("line 2: "), "another mistake keeps its line");
    assert_eq!(chunkserver("# a\u{a0}comment\nrack: r\u{a0}1\n").rack, "r\u{a0}1");
}

#[test]
fn load_errors_name_the_file_and_the_cause() {
    let home = tempfile::tempdir().unwrap();
    let message = |file: &Path| MasterOptions::load(file).unwrap_err().to_string();
    assert!(message(home.path()).contains("is a directory"), "{}", message(home.path()));
    let file = home.path().join("m.yaml");
    assert!(message(&file).contains("No such file"), "{}", message(&file));
    std::fs::write(&file, b"\x7fELF\x02\x01\0\0\0").unwrap();
    assert!(
        message(&file)
            .ends_with("m.yaml: the file is not a text file; settings are lines such as `log_filter: info`")
    );
    std::fs::write(&file, b"# Gr\xf6\xdfe\nlog_filter: warn\n").unwrap();
    assert_eq!(MasterOptions::load(&file).unwrap().log_filter, "warn");
    std::fs::write(&file, b"log_filter: w\xe4rn\n").unwrap();
    assert!(
        message(&file).contains("line 1: ") && message(&file).contains("save the file as UTF-8"),
        "{}",
        message(&file)
    );
}

#[test]
fn settings_out_of_range_are_named() {
    let mut master = MasterOptions::default();
    master.validate().unwrap();
    master.tuning.log_segment_bytes = 0;
    let message = master.validate().unwrap_err().to_string();
    assert_eq!(message, "tuning: log_segment_bytes is 0; it must be at least 1024");

    let validate = |text: &str| self::master(text).validate().map_err(|error| error.to_string());
    assert_eq!(validate("masters: m1:7400, m2:7400\nadvertise: m1:7400\nlisten: 0.0.0.0:7400\n"), Ok(()));
    let message = validate("masters: m1:7400\nlisten: 0.0.0.0:7400\n").unwrap_err();
    assert!(message.starts_with("advertise: is needed with `masters`"), "{message}");
    assert!(validate("masters: m1\n").unwrap_err().starts_with("masters: \"m1\""));

    let defaults = ChunkserverOptions::default();
    defaults.validate().unwrap();
    for (bad, name) in [
        (ChunkserverOptions { data: Vec::new(), ..defaults.clone() }, "data"),
        (ChunkserverOptions { data: vec!["".into()], ..defaults.clone() }, "data"),
        (ChunkserverOptions { masters: Vec::new(), ..defaults.clone() }, "masters: name at least one"),
        (
            ChunkserverOptions { masters: vec!["localhost".into()], ..defaults.clone() },
            "masters: \"localhost\"",
        ),
        (ChunkserverOptions { advertise: "cs1".into(), ..defaults.clone() }, "advertise: \"cs1\""),
        (ChunkserverOptions { connections: 0, ..defaults.clone() }, "connections"),
        (
            ChunkserverOptions {
                tuning: ChunkserverConfig { append_window_bytes: 4096, ..ChunkserverConfig::default() },
                ..defaults.clone()
            },
            "tuning: append_window_bytes",
        ),
    ] {
        let message = bad.validate().unwrap_err().to_string();
        assert!(message.starts_with(name), "{message}");
    }
    ChunkserverOptions { advertise: "cs1:0".into(), ..defaults }.validate().unwrap();

    let mut client = ClientOptions::default();
    client.validate().unwrap();
    client.tuning.quorum = 9;
    assert!(client.validate().unwrap_err().to_string().contains("quorum is 9"));
}

#[test]
fn exponential_aliases_and_deep_nesting_are_rejected_quickly() {
    // Each line doubles the previous one.
    let doubled = |merged: &str| {
        (1..2000).fold("a0: &a0 { x: 1 }\n".to_owned(), |text, n| {
            let last = n - 1;
            text + &if merged.is_empty() {
                format!("a{n}: &a{n} [*a{last}, *a{last}]\n")
            } else {
                format!("a{n}: &a{n} {{ {merged}: [*a{last}, *a{last}], x{n}: 1 }}\n")
            }
        })
    };
    for text in [doubled(""), doubled("<<")] {
        assert!(read::<MasterOptions>(&text).is_err());
    }
    let deep = "[".repeat(500_000);
    assert!(read::<MasterOptions>(&deep).is_err());
}

/// Generates random sequences of YAML fragments, which get past the parser far more often than random
/// characters.
fn pieces() -> impl Strategy<Value = String> {
    let piece = prop_oneof![
        proptest::sample::select(vec![
            "tuning:",
            "listen:",
            "data:",
            "masters:",
            "heartbeat_ms:",
            " ",
            "  ",
            "\n",
            "\n",
            "\n  ",
            "- ",
            "[",
            "]",
            "{",
            "}",
            ",",
            ": ",
            "&a ",
            "*a",
            "<<: ",
            "'",
            "\"",
            "#",
            "|",
            ">",
            "\t",
            "---\n",
            "...\n",
            "!!str ",
            "5s",
            "1GiB",
            "-1",
            "~",
            "%",
            "\\",
            "?",
        ])
        .prop_map(str::to_owned),
        "\\PC{0,3}",
    ];
    proptest::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_settings_or_refused(text in pieces()) {
        for message in [
            read::<MasterOptions>(&text).err(),
            read::<ChunkserverOptions>(&text).err(),
            read::<ClientOptions>(&text).err(),
        ].into_iter().flatten() {
            prop_assert!(message.starts_with("f.yaml: ") && message.len() < 2000, "{}", message);
        }
    }

    #[test]
    fn any_bytes_are_settings_or_refused(bytes: Vec<u8>) {
        let _ = parse::<ChunkserverOptions>(Path::new("f.yaml"), &bytes);
    }
}
