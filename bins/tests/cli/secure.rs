//! Helpers that enable authentication, and invite users and servers.

use super::*;

/// Runs `cairn` with only the configuration and identity in `home`.
pub(crate) fn cairn_in(home: &Path, master: &str, arguments: &[&str]) -> Finished {
    command(CAIRN, home).args(arguments).env("CAIRN_MASTER", master).run_to_end()
}

/// Extracts the invitation from a command's output.
pub(crate) fn invitation_in(output: &str) -> &str {
    output.split_whitespace().next_back().expect("an invitation")
}

/// Creates a certificate authority, which the master uses from its next start. Returns the output, which
/// contains root's invitation.
pub(crate) fn create_authority(cluster: &Daemons) -> String {
    cluster.run(MASTER, &["--data", "master", "--listen", cluster.master(), "secure"]).ok()
}

/// Restarts all chunkservers with an invitation to join.
pub(crate) fn join_servers(cluster: &mut Daemons) {
    let invited = cluster.cairn(&["invite", "servers"]).ok();
    for server in &mut cluster.servers {
        server.restart_with(&["--join", invitation_in(&invited)]);
    }
    cluster.wait_settled();
}

/// Creates the certificate authority, restarts the master with these flags, and joins as root.
pub(crate) fn join_as_root(cluster: &mut Daemons, flags: &[&str]) {
    let output = create_authority(cluster);
    cluster.master_daemon.restart_with(flags);
    cluster.cairn(&["join", invitation_in(&output)]).ok();
}

/// Makes the cluster secure: joins as root, requires authentication, and has the chunkservers join.
pub(crate) fn require_authentication(cluster: &mut Daemons) {
    join_as_root(cluster, &["--closed"]);
    join_servers(cluster);
}

/// Invites a user with these arguments and joins as that user. Returns the user's home directory.
pub(crate) fn join_as_user(cluster: &Daemons, invite: &[&str]) -> TempDir {
    let home = tempdir().unwrap();
    let invited = cluster.cairn(&[&["invite"], invite].concat()).ok();
    cairn_in(home.path(), cluster.master(), &["join", invitation_in(&invited)]).ok();
    home
}
