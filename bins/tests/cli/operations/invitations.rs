//! Where whoever is invited looks for the masters, and where they keep what they get.

use crate::cluster::{Daemons, Target};
use crate::operations::secure::{line, secure};
use crate::programs::{MASTER, Run, run};

/// The masters that an invitation names.
fn masters(said: &str) -> Vec<String> {
    line(said).parse::<cairn_trust::Invitation>().expect("an invitation").masters
}

#[test]
fn a_master_that_serves_others_does_not_invite_them_to_their_own_machines() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    std::fs::create_dir(home.join("data")).unwrap();
    let settings = |more: &str| std::fs::write(home.join("m.yaml"), format!("data: data\n{more}")).unwrap();
    let said = run(MASTER, home, &["--data", "data", "secure"]);
    assert!(
        said.err.contains("Only members on this machine") && said.err.contains("--config"),
        "{}",
        said.err
    );
    assert_eq!(masters(&said.ok()), ["127.0.0.1:7400"]);

    settings("listen: 0.0.0.0:7400\nadvertise: m1.example:7400\n");
    let said = run(MASTER, home, &["--config", "m.yaml", "secure"]);
    assert!(!said.err.contains("Only members"), "{}", said.err);
    assert_eq!(masters(&said.ok()), ["m1.example:7400"]);
    run(MASTER, home, &["--config", "m.yaml", "secure", "--address", "127.0.0.1:7400"])
        .refused(2, "means another machine to each member");
    settings("listen: 0.0.0.0:7400\nadvertise: localhost:7400\n");
    run(MASTER, home, &["--config", "m.yaml", "secure"]).failed(2);
    settings(
        "listen: 0.0.0.0:7400\nadvertise: m1.example:7400\nmasters: [m1.example:7400, m2.example:7400]\n",
    );
    let said = run(MASTER, home, &["--config", "m.yaml", "secure"]).ok();
    assert_eq!(masters(&said), ["m1.example:7400", "m2.example:7400"]);
}

#[test]
fn an_identity_is_kept_where_commands_look_for_it_and_others_are_sent_where_masters_say() {
    let mut cluster = Daemons::start(1);
    let home = cluster.home().to_path_buf();
    let said = secure(&cluster);
    cluster.master_daemon.add_arguments(&["--advertise", "m1.example:7400"]);
    cluster.master_daemon.restart();
    let named =
        |arguments: &[&str]| cluster.cairn_command(arguments).env("CAIRN_IDENTITY", "keys/root").done();
    assert!(named(&["join", line(&said)]).ok().contains("keys/root proves it"));
    assert!(home.join("keys/root").exists() && !home.join(".config").exists());
    // Who invites knows the master by an address that means another machine elsewhere.
    assert_eq!(masters(&named(&["invite", "ann"]).ok()), ["m1.example:7400"]);
}
