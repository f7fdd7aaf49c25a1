//! Permissions, owners, times, replication, ACLs and extended attributes.
//!
//! ACLs cross the boundary as a list of entries, each with a scope (`a`ccess or `d`efault), a type (`u`ser,
//! `g`roup, `m`ask or `o`ther), its permission bits, and a name that may be empty.

use std::time::Duration;

use cairn_client::{Acl, Cluster, ExtendedAcl, FileId, MasterRequest, NodeAcls, UnixMs};
use jni::objects::JByteArray;
use jni::sys::{jboolean, jint, jlong};

use crate::encoding::Encoder;
use crate::failure::{Failure, Result};
use crate::sessions::cluster;

const ACCESS: u8 = b'a';
const DEFAULT: u8 = b'd';

fn encode_acl(encoder: &mut Encoder<'_>, scope: u8, acl: &Acl) {
    let mut entry = |kind: u8, name: &str, bits: u8| {
        encoder.output.extend([scope, kind, bits]);
        encoder.bytes(name.as_bytes());
    };
    entry(b'u', "", (acl.mode >> 6 & 7) as u8);
    entry(b'g', "", acl.owning_group());
    entry(b'o', "", (acl.mode & 7) as u8);
    if let Some(extended) = &acl.extended {
        entry(b'm', "", (acl.mode >> 3 & 7) as u8);
        extended.users.iter().for_each(|(name, bits)| entry(b'u', name, *bits));
        extended.groups.iter().for_each(|(name, bits)| entry(b'g', name, *bits));
    }
}

/// Decodes the entries of one scope, which Java has validated.
fn decode_acl(mut input: &[u8], wanted_scope: u8) -> Result<Option<Acl>> {
    let malformed = || Failure::other("malformed ACL");
    let mut mode = None;
    let mut mask = None;
    let mut extended = ExtendedAcl::default();
    while let Some((&[scope, kind, bits], rest)) = input.split_first_chunk() {
        let (length, rest) = rest.split_first_chunk().ok_or_else(malformed)?;
        let (name, rest) =
            rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(malformed)?;
        input = rest;
        if scope != wanted_scope {
            continue;
        }
        let mode = mode.get_or_insert(0);
        match (kind, str::from_utf8(name).map_err(|_| malformed())?) {
            (b'u', "") => *mode |= u16::from(bits) << 6,
            (b'g', "") => extended.group = bits,
            (b'm', "") => mask = Some(bits),
            (b'o', "") => *mode |= u16::from(bits),
            (b'u', name) => _ = extended.users.insert(name.into(), bits),
            (b'g', name) => _ = extended.groups.insert(name.into(), bits),
            _ => return Err(malformed()),
        }
    }
    let group_bits = u16::from(mask.unwrap_or(extended.group)) << 3;
    Ok(mode.map(|mode| Acl::new(mode | group_bits, mask.map(|_| extended))))
}

fn decode_acls(input: &[u8]) -> Result<NodeAcls> {
    let access = decode_acl(input, ACCESS)?.ok_or_else(|| Failure::other("the access ACL is missing"))?;
    Ok(NodeAcls { access, default: decode_acl(input, DEFAULT)? })
}

async fn is_allowed(cluster: &Cluster, path: String, needs: u16) -> Result<bool> {
    let status = cluster.stat(path).await?;
    let mut identity = cluster.identity();
    // Only the master knows the groups of an authenticated user.
    if identity.groups.is_empty()
        && let Some(member) = cluster.member(&identity.user).await?
    {
        identity.groups = member.groups;
    }
    Ok(status.permissions().allows(&identity.user, &identity.groups, needs))
}

natives! {
    "allows" fn allows(call, session: jlong, path: JByteArray<'local>, needs: jint) -> jboolean {
        call.wait(is_allowed(&cluster(session)?, call.path(&path)?, needs.try_into()?))
    }

    "chmod" fn chmod(call, session: jlong, path: JByteArray<'local>, mode: jint) -> () {
        call.wait(cluster(session)?.chmod(call.path(&path)?, mode.try_into()?))
    }

    "chown" fn chown(
        call,
        session: jlong,
        path: JByteArray<'local>,
        owner: JByteArray<'local>,
        group: JByteArray<'local>,
    ) -> () {
        let owner = call.optional_text(&owner)?;
        let group = call.optional_text(&group)?;
        call.wait(cluster(session)?.chown(call.path(&path)?, owner, group))
    }

    "setModified" fn set_modified(call, session: jlong, path: JByteArray<'local>, time_ms: jlong) -> () {
        call.wait(cluster(session)?.set_modified(call.path(&path)?, UnixMs(time_ms.try_into()?)))
    }

    "setReplication" fn set_replication(
        call,
        session: jlong,
        path: JByteArray<'local>,
        replicas: jint,
    ) -> () {
        let cluster = cluster(session)?;
        let path = call.path(&path)?;
        let replicas: u8 = replicas.try_into()?;
        let current = call.wait(cluster.class_of(&path))?;
        // A class of its own would detach the file from its directory's class.
        if current.keeping.replicas == replicas {
            return Ok(());
        }
        match current.cold_after_ms {
            Some(ms) => call.wait(cluster.set_cold_after(path, Duration::from_millis(ms), replicas)),
            None => call.wait(cluster.set_class(path, Some(current.keeping.class), replicas)),
        }
    }

    "acls" fn acls(call, session: jlong, path: JByteArray<'local>) -> JByteArray<'local> {
        let status = call.wait(cluster(session)?.stat(call.path(&path)?))?;
        let NodeAcls { access, default } = status.acls();
        let mut encoder = Encoder::default();
        encoder.status(&status);
        encode_acl(&mut encoder, ACCESS, &access);
        default.inspect(|default| encode_acl(&mut encoder, DEFAULT, default));
        call.array(&encoder.output)
    }

    "replaceAcls" fn replace_acls(
        call,
        session: jlong,
        node: jlong,
        expected: JByteArray<'local>,
        replacement: JByteArray<'local>,
    ) -> () {
        let NodeAcls { access, default } = decode_acls(&call.bytes(&replacement)?)?;
        let request = MasterRequest::SetAcl {
            file: FileId(node.cast_unsigned()),
            access: Some(access),
            remove_default: default.is_none(),
            default,
            expected: Some(decode_acls(&call.bytes(&expected)?)?),
        };
        call.wait(cluster(session)?.master(request)).map(drop)
    }

    "xattrs" fn xattrs(call, session: jlong, node: jlong) -> JByteArray<'local> {
        let attributes = call.wait(cluster(session)?.xattrs(FileId(node.cast_unsigned())))?;
        let mut encoder = Encoder::default();
        for attribute in &attributes {
            encoder.bytes(attribute.name.as_bytes());
            encoder.bytes(&attribute.value);
        }
        call.array(&encoder.output)
    }

    "setXattr" fn set_xattr(
        call,
        session: jlong,
        node: jlong,
        name: JByteArray<'local>,
        value: JByteArray<'local>,
        may_create: jboolean,
        may_replace: jboolean,
    ) -> () {
        let request = MasterRequest::SetXattr {
            file: FileId(node.cast_unsigned()),
            name: call.text(&name)?,
            value: if value.is_null() { None } else { Some(call.bytes(&value)?) },
            exists: (may_create != may_replace).then_some(may_replace),
        };
        call.wait(cluster(session)?.master(request)).map(drop)
    }
}
