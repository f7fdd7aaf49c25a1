//! The master addresses in invitations, and where `cairn join` saves the identity.

use super::*;

/// Returns the master addresses in an invitation.
fn masters(output: &str) -> Vec<String> {
    invitation_in(output).parse::<cairn_trust::Invitation>().expect("an invitation").masters
}

#[test]
fn invitation_of_a_remotely_reachable_master_has_no_loopback_address() {
    let home = tempdir().unwrap();
    home.create_local_dir("data");
    let secure_with = |settings: &str, flags: &[&str]| {
        home.write_local("m.yaml", format!("data: data\nlisten: 0.0.0.0:7400\n{settings}").as_bytes());
        home.run(MASTER, &[&["--config", "m.yaml", "secure"], flags].concat())
    };
    let output = home.run(MASTER, &["--data", "data", "secure"]);
    assert_contains_all(&output.err, &["works only on this machine", "--config"]);
    assert_eq!(masters(&output.ok()), ["127.0.0.1:7400"]);

    let advertised = "advertise: m1.example:7400\n";
    let output = secure_with(advertised, &[]);
    assert!(!output.err.contains("only on this machine"), "{}", output.err);
    assert_eq!(masters(&output.ok()), ["m1.example:7400"]);
    let local = secure_with(advertised, &["--address", "127.0.0.1:7400"]);
    local.assert_error(2, "is a loopback address, but this master serves other machines");
    secure_with("advertise: localhost:7400\n", &[]).error_with_code(2);
    let output = secure_with(&format!("{advertised}masters: [m1.example:7400, m2.example:7400]\n"), &[]).ok();
    assert_eq!(masters(&output), ["m1.example:7400", "m2.example:7400"]);
}

#[test]
fn join_saves_to_the_identity_path_and_invitations_use_advertised_addresses() {
    let mut cluster = Daemons::start(1);
    let home = cluster.home().to_path_buf();
    let output = create_authority(&cluster);
    cluster.master_daemon.restart_with(&["--advertise", "m1.example:7400"]);
    let with_identity =
        |arguments: &[&str]| cluster.cairn_command(arguments).env("CAIRN_IDENTITY", "keys/root").run_to_end();
    assert!(
        with_identity(&["join", invitation_in(&output)]).ok().contains("your identity is saved in keys/root")
    );
    assert!(home.join("keys/root").exists() && !home.join(".config").exists());
    // The inviter reaches the master on a loopback address, but the invitation must contain the advertised
    // one.
    assert_eq!(masters(&with_identity(&["invite", "ann"]).ok()), ["m1.example:7400"]);
}

#[test]
fn chunkserver_cannot_join_without_a_directory_for_its_key() {
    let mut cluster = Daemons::start(1);
    join_as_root(&mut cluster, &[]);
    let invited = cluster.cairn(&["invite", "servers"]).ok();
    let join = || cluster.run(CHUNKSERVER, &["--data", "new", "join", invitation_in(&invited)]);
    join().assert_error(2, "new: no such directory");
    cluster.create_local_dir("new");
    join().ok();
}
