//! Admits S3 calls. `s3s` consults this module before every call, and a handler can reach the cluster only as
//! the [`User`] that the decision yields. A call that has no action is rejected.

use std::sync::Arc;

use axum::http::StatusCode;
use s3s::access::{S3Access, S3AccessContext};
use s3s::{S3Error, S3Result, s3_error};

use super::access_log::LoggedRequest;
use super::hosts::{Hosts, host_of};
use super::plain::Signer;
use crate::access::actions::{Action, Effect, Needs};
use crate::access::decision::{Requester, Target};
use crate::access::network::Source;
use crate::access::operations::{Feature, Handling, Operation};
use crate::access::{Caller, User};
use crate::checks::pairs;
use crate::conditions::Conditions;
use crate::disconnects::Change;
use crate::encryption::{self, Sse};
use crate::errors::{bucket_exists, custom};
use crate::store::Store;
use crate::versions::locks::LOCK_HEADERS;
use crate::versions::parse_parameter;

const AUTHORIZATION_PARAMS: [&str; 4] = ["prefix", "delimiter", "uploadId", "versionId"];

pub(super) struct Admission {
    pub(super) store: Store,
    pub(super) hosts: Hosts,
}

/// Returns the values of [`AUTHORIZATION_PARAMS`]. A repeated one could be decided by one value and served by
/// the other.
fn authorization_params(query: &str) -> S3Result<[Option<String>; 4]> {
    let mut values = [const { None }; 4];
    for (name, value) in pairs(query) {
        if let Some(at) = AUTHORIZATION_PARAMS.iter().position(|known| *known == name)
            && values[at].replace(value).is_some()
        {
            return Err(s3_error!(InvalidRequest, "the query parameter {name} appears more than once"));
        }
    }
    Ok(values)
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let [prefix, delimiter, upload, version] =
            authorization_params(request.uri().query().unwrap_or_default())?;
        let sse = request.extensions_mut().get().copied().unwrap_or_default();
        let operation = Operation::named_with(request.s3_op().name(), sse);
        let change: Change = request.extensions_mut().get().cloned().unwrap_or_default();
        let store = Store { change: change.clone(), ..self.store.clone() };
        let caller = Caller::new(store, self.requester(request).await?, operation, upload);
        let conditions = Conditions::of(request.extensions_mut());
        let acl = request.headers().get("x-amz-acl").and_then(|acl| acl.to_str().ok());
        let has_tags = request.headers().get_all("x-amz-tagging").iter().any(|tags| !tags.is_empty());
        let mut features = Feature::of(acl, has_tags, &conditions);
        features.extend(parse_parameter(version.as_deref())?.map(Feature::Version));
        let call = request.s3_op().name();
        for (name, feature) in LOCK_HEADERS.iter().filter(|(name, _)| request.headers().contains_key(*name)) {
            // A form has fields instead.
            if operation.action_for(*feature).is_none() || operation.handling == Handling::ServePerKey {
                return Err(s3_error!(NotImplemented, "{call} does not support the header {name}"));
            }
            features.push(*feature);
        }
        let path = request.s3_path();
        let action = operation.action;
        let handling = operation.handling;
        let target = match path.get_object_key() {
            _ if handling == Handling::ServePerKey => Target::UnknownObjects,
            Some(key) => Target::Object(key),
            None if action.effect == Effect::Lists => Target::Listing {
                prefix: prefix.as_deref().unwrap_or_default(),
                delimiter: delimiter.as_deref().unwrap_or_default(),
            },
            None => Target::Bucket,
        };
        let explain =
            |error| self.hosts.explain(error, host_of(request.headers(), request.uri()).unwrap_or_default());
        let user = match path.get_bucket_name() {
            Some(bucket) if action.needs == Needs::Key => {
                Some(self.admit_creation(&caller, action, bucket).await?)
            }
            Some(bucket) if handling == Handling::ServePerKey => {
                caller.bucket_for(action, bucket, target).await.map(|_| None).map_err(explain)?
            }
            Some(bucket) => Some(caller.authorize(bucket, target, &features).await.map_err(explain)?),
            None if handling == Handling::Reject && caller.requester.identity.is_some() => None,
            None => Some(caller.authorize_without_bucket(action, None)?),
        };
        match handling {
            Handling::Serve | Handling::ServePerKey => {}
            Handling::ReportAbsent(code) => {
                return Err(custom(code, StatusCode::NOT_FOUND, "this configuration does not exist"));
            }
            Handling::Reject => return Err(s3_error!(NotImplemented, "{call} is not supported")),
        }
        let reports_encryption =
            sse == Sse::Guaranteed && encryption::is_reported_by(call, request.headers())?;
        if let Some(user) = user {
            // A request with its keys in the body has no user yet, and its handler does this.
            if let Some(bucket) = path.get_bucket_name() {
                let key = path.get_object_key().unwrap_or_default();
                change
                    .proceed(format!("{}/{key}", self.store.root.bucket(bucket)).trim_end_matches('/'))
                    .await?;
            }
            request.extensions_mut().insert(user);
        }
        if reports_encryption && let Some(logged) = request.extensions_mut().get::<Arc<LoggedRequest>>() {
            logged.report_encryption();
        }
        request.extensions_mut().insert(caller);
        Ok(())
    }
}

impl Admission {
    async fn requester(&self, request: &mut S3AccessContext<'_>) -> S3Result<Requester> {
        let signer = request.extensions_mut().get().map(|Signer(key)| key.clone());
        let logged = request.extensions_mut().get::<Arc<LoggedRequest>>().cloned();
        let source = request.extensions_mut().get::<Source>().copied();
        let source = source.ok_or_else(|| s3_error!(InternalError, "the request has no source address"))?;
        let mut requester =
            Requester { identity: None, scope: None, source, may_be_anonymous: self.store.is_public };
        if let Some(id) = request.credentials().map(|credentials| credentials.access_key.clone()).or(signer) {
            let (key, scope) = self.store.keys.find(&id).await?;
            logged.inspect(|logged| logged.set_user(&key.user));
            requester.identity = Some(key.identity());
            requester.scope = scope;
        }
        Ok(requester)
    }

    async fn admit_creation(&self, caller: &Caller, action: Action, bucket: &str) -> S3Result<User> {
        let refusal: S3Error = match caller.authorize_without_bucket(action, Some(bucket)) {
            Ok(user) => return self.hosts.check_new(bucket).map(|()| user),
            Err(refusal) => refusal,
        };
        // Clients such as rclone try to create the bucket before they use it, and go on if it exists.
        let Some(identity) = &caller.requester.identity else { return Err(refusal) };
        let head_bucket = Operation::named("HeadBucket").action;
        let found = caller.bucket_for(head_bucket, bucket, Target::Bucket).await.map_err(|_| refusal)?;
        Err(bucket_exists(found.status.owner == identity.user))
    }
}
