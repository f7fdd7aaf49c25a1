//! Clients, and the sessions in which a Java `FileSystem` uses one as a certain user.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use cairn_client::membership::{self, Membership};
use cairn_client::{ClientOptions, Cluster, Identity};
use jni::objects::JByteArray;
use jni::sys::{jboolean, jlong};

use crate::failure::{Failure, Kind, Result};
use crate::handles::Table;

pub(crate) static SESSIONS: Table<Session> = Table::new("Filesystem closed");

/// The clients, keyed by their settings. They outlive their sessions, because engines open a file system for
/// each task or user, and because a client still has files to release after the last one is closed.
static CLIENTS: Mutex<BTreeMap<String, Cluster>> = Mutex::new(BTreeMap::new());

pub(crate) struct Session {
    pub(crate) cluster: Cluster,
    has_certificate: bool,
}

pub(crate) fn cluster(session: jlong) -> Result<Cluster> {
    Ok(SESSIONS.get(session)?.cluster.clone())
}

/// What the Hadoop configuration overrides.
#[derive(Debug)]
struct Overrides {
    masters: Option<String>,
    identity: Option<PathBuf>,
    host: Option<String>,
    timeout_ms: Option<u64>,
    local_writes: bool,
}

fn client_options(overrides: &Overrides) -> Result<ClientOptions> {
    let identity =
        overrides.identity.clone().or_else(|| std::env::var_os("CAIRN_IDENTITY").map(PathBuf::from));
    let masters =
        overrides.masters.clone().or_else(|| std::env::var("CAIRN_MASTER").ok()).unwrap_or_default();
    let mut options = membership::options(identity.as_deref())?;
    options.name_masters(&masters.split(',').map(str::to_owned).collect::<Vec<_>>());
    let tuning = &mut options.tuning;
    tuning.operation_deadline_ms = overrides.timeout_ms.unwrap_or(tuning.operation_deadline_ms);
    // Commit protocols rely on current listings.
    tuning.stale_ms = 0;
    options.validate()?;
    Ok(options)
}

fn open_session(overrides: &Overrides) -> Result<Session> {
    let options = client_options(overrides)?;
    let membership = membership::of(&options);
    if let Membership::Unusable(reason) = &membership {
        return Err(Failure::new(Kind::Denied, reason.to_string()));
    }
    let has_certificate = membership.credentials().is_some();
    // A file system that is opened after the identity was replaced must not get the client of the old one.
    let identity_time = options.identity_file().and_then(|file| file.metadata().ok()?.modified().ok());
    let key = format!("{options:?} {identity_time:?} {:?} {}", overrides.host, overrides.local_writes);
    let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = clients.entry(key).or_insert_with(|| {
        let builder = Cluster::builder().options(options).known_as(membership);
        let builder = builder.local_writes(overrides.local_writes);
        match &overrides.host {
            Some(host) => builder.host(host).connect(),
            None => builder.connect(),
        }
    });
    Ok(Session { cluster: cluster.clone(), has_certificate })
}

natives! {
    "version" fn version(call) -> JByteArray<'local> {
        call.array(env!("CARGO_PKG_VERSION").as_bytes())
    }

    "preventUnloading" fn prevent_unloading(call) -> () {
        // The JVM unloads a library with its class loader, but the runtime's threads go on running its code.
        std::mem::forget(call.env.borrow().new_global_ref(call.class)?);
        Ok(())
    }

    "connect" fn connect(
        call,
        masters: JByteArray<'local>,
        identity: JByteArray<'local>,
        host: JByteArray<'local>,
        timeout_ms: jlong,
        local_writes: jboolean,
    ) -> jlong {
        let overrides = Overrides {
            masters: call.optional_text(&masters)?,
            identity: call.optional_text(&identity)?.map(PathBuf::from),
            host: call.optional_text(&host)?,
            timeout_ms: Some(u64::try_from(timeout_ms)?).filter(|ms| *ms > 0),
            local_writes,
        };
        Ok(SESSIONS.insert(open_session(&overrides)?))
    }

    "certifiedUser" fn certified_user(call, session: jlong) -> JByteArray<'local> {
        let session = SESSIONS.get(session)?;
        if !session.has_certificate {
            return Ok(JByteArray::default());
        }
        call.array(session.cluster.identity().user.as_bytes())
    }

    "actAs" fn act_as(call, session: jlong, user: JByteArray<'local>, groups: JByteArray<'local>) -> jlong {
        let Session { cluster, has_certificate } = &*SESSIONS.get(session)?;
        let user = call.text(&user)?;
        let groups: Vec<String> = call.text(&groups)?.split_terminator('\0').map(str::to_owned).collect();
        // A user who has joined a secure cluster has the same groups with and without a proxy.
        let identity = if *has_certificate {
            let member = call.wait(cluster.member(&user))?;
            Identity { user, groups: member.map_or(groups, |member| member.groups) }
        } else if groups.is_empty() {
            cairn_client::account::named(&user)
        } else {
            Identity { user, groups }
        };
        let cluster = cluster.with_identity(identity);
        Ok(SESSIONS.insert(Session { cluster, has_certificate: *has_certificate }))
    }
}
