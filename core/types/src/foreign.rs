//! Conversions to standard library types, for users of the client library. The orphan rule requires them to
//! be in this crate. The state machines do not use them.

use std::io;
use std::time::{Duration, SystemTime};

use crate::error::{ClientError, MasterError};
use crate::time::{UnixMs, UnixNs};

impl ClientError {
    /// Returns the corresponding [`io::ErrorKind`].
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            ClientError::Master(error) => error.kind(),
            ClientError::Timeout(_) => io::ErrorKind::TimedOut,
            ClientError::LengthDiffers { .. } => io::ErrorKind::InvalidInput,
            ClientError::Stale(_) => io::ErrorKind::StaleNetworkFileHandle,
            ClientError::BadHandle | ClientError::Closed => io::ErrorKind::BrokenPipe,
            _ => io::ErrorKind::Other,
        }
    }
}

impl MasterError {
    /// Returns the corresponding [`io::ErrorKind`].
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            MasterError::NotFound(_) => io::ErrorKind::NotFound,
            MasterError::AlreadyExists(_) => io::ErrorKind::AlreadyExists,
            MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_) => {
                io::ErrorKind::PermissionDenied
            }
            MasterError::NotADirectory(_) => io::ErrorKind::NotADirectory,
            MasterError::IsADirectory(_) => io::ErrorKind::IsADirectory,
            MasterError::InvalidArgument(_) => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::Other,
        }
    }
}

impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> io::Error {
        io::Error::new(error.kind(), error)
    }
}

impl From<UnixMs> for SystemTime {
    fn from(time: UnixMs) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(time.0)
    }
}

impl From<SystemTime> for UnixMs {
    /// Times before 1970 are clamped to the Unix epoch.
    fn from(time: SystemTime) -> UnixMs {
        let elapsed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        UnixMs(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }
}

impl From<UnixNs> for SystemTime {
    /// A time that the system cannot represent becomes the Unix epoch.
    fn from(time: UnixNs) -> SystemTime {
        let epoch = SystemTime::UNIX_EPOCH;
        let seconds = Duration::from_secs(time.seconds.unsigned_abs());
        let whole_seconds =
            if time.seconds < 0 { epoch.checked_sub(seconds) } else { epoch.checked_add(seconds) };
        whole_seconds
            .and_then(|whole_seconds| whole_seconds.checked_add(Duration::from_nanos(time.nanos.into())))
            .unwrap_or(epoch)
    }
}

impl From<SystemTime> for UnixNs {
    fn from(time: SystemTime) -> UnixNs {
        UnixNs::from_nanos(match time.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(after) => after.as_nanos().cast_signed(),
            Err(before) => -before.duration().as_nanos().cast_signed(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_ms_round_trips_through_system_time() {
        for time in [0, 1, 1_790_000_000_123, u64::MAX] {
            assert_eq!(UnixMs::from(SystemTime::from(UnixMs(time))), UnixMs(time));
        }
        for time in [-1_500_000_001, -1, 0, 1_999_999_999].map(UnixNs::from_nanos) {
            assert_eq!(UnixNs::from(SystemTime::from(time)), time);
        }
        assert_eq!(UnixMs::from(SystemTime::UNIX_EPOCH - Duration::from_secs(1)), UnixMs(0));
    }

    #[test]
    fn conversion_to_io_error_preserves_kind_and_message() {
        let error = ClientError::Master(MasterError::NotFound("/a".into()));
        let text = std::string::ToString::to_string(&error);
        let error = io::Error::from(error);
        assert_eq!((error.kind(), std::string::ToString::to_string(&error)), (io::ErrorKind::NotFound, text));
    }
}
