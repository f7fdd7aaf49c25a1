//! Classifies errors for Java, which chooses the exception by the kind and the operation.

use std::any::Any;
use std::num::TryFromIntError;

use cairn_client::{ClientError, ConfigError, MasterError, Reason};

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// Mirrors `Failure.Kind` in Java. Only a master's rejection has another kind than `Interrupted` or `Other`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    NotFound,
    AlreadyExists,
    NotADirectory,
    IsADirectory,
    NotEmpty,
    Denied,
    QuotaExceeded,
    Taken,
    Changed,
    NameTooLong,
    InvalidPath,
    InvalidArgument,
    ReadOnlySnapshot,
    HasSnapshots,
    UsageUnknown,
    Interrupted,
    Other,
}

impl Kind {
    pub(crate) fn java_name(self) -> &'static str {
        match self {
            Kind::NotFound => "NOT_FOUND",
            Kind::AlreadyExists => "ALREADY_EXISTS",
            Kind::NotADirectory => "NOT_A_DIRECTORY",
            Kind::IsADirectory => "IS_A_DIRECTORY",
            Kind::NotEmpty => "NOT_EMPTY",
            Kind::Denied => "DENIED",
            Kind::QuotaExceeded => "QUOTA_EXCEEDED",
            Kind::Taken => "TAKEN",
            Kind::Changed => "CHANGED",
            Kind::NameTooLong => "NAME_TOO_LONG",
            Kind::InvalidPath => "INVALID_PATH",
            Kind::InvalidArgument => "INVALID_ARGUMENT",
            Kind::ReadOnlySnapshot => "READ_ONLY_SNAPSHOT",
            Kind::HasSnapshots => "HAS_SNAPSHOTS",
            Kind::UsageUnknown => "USAGE_UNKNOWN",
            Kind::Interrupted => "INTERRUPTED",
            Kind::Other => "OTHER",
        }
    }

    fn of(error: &MasterError) -> Kind {
        match (error.reason(), error) {
            (Some(Reason::NameTooLong | Reason::DescendantPathTooLong), _) => Kind::NameTooLong,
            (Some(Reason::ReadOnlySnapshot), _) => Kind::ReadOnlySnapshot,
            (Some(Reason::HasSnapshots), _) => Kind::HasSnapshots,
            (Some(Reason::QuotaExceeded), _) => Kind::QuotaExceeded,
            (Some(Reason::UsageUnknown), _) => Kind::UsageUnknown,
            (_, MasterError::NotFound(_)) => Kind::NotFound,
            (_, MasterError::AlreadyExists(_)) => Kind::AlreadyExists,
            (_, MasterError::NotADirectory(_)) => Kind::NotADirectory,
            (_, MasterError::IsADirectory(_)) => Kind::IsADirectory,
            (_, MasterError::NotEmpty(_)) => Kind::NotEmpty,
            (_, MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_)) => Kind::Denied,
            (_, MasterError::Taken { .. }) => Kind::Taken,
            (_, MasterError::Changed(_)) => Kind::Changed,
            (_, MasterError::InvalidPath { .. }) => Kind::InvalidPath,
            (None, MasterError::InvalidArgument(_)) => Kind::InvalidArgument,
            _ => Kind::Other,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Failure {
        Failure { kind, message: message.into() }
    }

    pub(crate) fn other(message: impl Into<String>) -> Failure {
        Failure::new(Kind::Other, message)
    }

    pub(crate) fn of_panic(panic: &(dyn Any + Send)) -> Failure {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Failure::other(format!("internal error of the Cairn client; please report it: {text}"))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let ClientError::Master(rejection) = &error else { return Failure::other(error.to_string()) };
        let kind = Kind::of(rejection);
        // The library's messages for these kinds name flags of the CLI.
        let message = match kind {
            Kind::NotEmpty => "the directory is not empty".into(),
            Kind::Taken => "another writer has the file, or has recovered its lease".into(),
            Kind::HasSnapshots => "the directory, or one below it, has snapshots; delete them first".into(),
            _ => error.to_string(),
        };
        Failure { kind, message }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure::other(format!("invalid client settings: {error}"))
    }
}

impl From<jni::errors::Error> for Failure {
    fn from(error: jni::errors::Error) -> Failure {
        Failure::other(format!("JNI call failed: {error}"))
    }
}

impl From<TryFromIntError> for Failure {
    fn from(_: TryFromIntError) -> Failure {
        Failure::other("a number is out of range")
    }
}
