//! Expands the table in `change.rs` into the enum, the record format and the accessors for each change's
//! properties.

macro_rules! changes {
    ($($(#[$doc:meta])* $op:literal = $name:ident {
        $($(#[$field_doc:meta])* $field:ident: $type:ty,)*
    } => {
        level: $level:ident,
        user: $user:expr,
        paths: $paths:expr,
        limits: $limits:expr,
        touches: $touches:expr $(,)?
    })*) => {
        /// A change of the catalog, with all that its outcome depends on besides the catalog itself.
        #[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
        pub enum Change {
            $($(#[$doc])* $name { $($(#[$field_doc])* $field: $type,)* },)*
        }

        #[allow(unused_variables, reason = "an entry uses only some of its fields")]
        impl Change {
            /// The op code of its record.
            pub fn op(&self) -> u8 {
                match self {
                    $(Change::$name { .. } => $op,)*
                }
            }

            /// The feature level that introduced an op code.
            pub const fn level_of(op: u8) -> Option<u32> {
                match op {
                    $($op => Some(levels::$level),)*
                    _ => None,
                }
            }

            /// The user who requested the change.
            pub fn user(&self) -> Option<&Identity> {
                match self {
                    $(Change::$name { $($field),* } => $user,)*
                }
            }

            /// The paths that it changes. An unused place is empty.
            pub fn paths(&self) -> [&str; 2] {
                match self {
                    $(Change::$name { $($field),* } => $paths,)*
                }
            }

            /// Calls `check` with each of its limits, up to the first error.
            pub fn check_limits(
                &self,
                check: fn(Limit<'_, '_>) -> Result<(), MasterError>,
            ) -> Result<(), MasterError> {
                match self {
                    $(Change::$name { $($field),* } => IntoIterator::into_iter($limits).try_for_each(check),)*
                }
            }

            /// Calls `visit` with each part of the namespace that it touches.
            pub fn for_each_touch(&self, visit: &mut dyn FnMut(Touch<'_>)) {
                match self {
                    $(Change::$name { $($field),* } => IntoIterator::into_iter($touches).for_each(visit),)*
                }
            }
        }

        impl Command {
            /// Every op code in use.
            pub const OPS: &'static [u8] = &[$($op),*];

            /// The names of the [`Change`] variants, in the same order.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Encodes the command without its precise times.
            pub(super) fn encode_plain(&self) -> (u8, Vec<u8>) {
                match &self.change {
                    $(Change::$name { $($field),* } => {
                        ($op, codec::encode(&(&self.origin, self.at, ($($field,)*))))
                    })*
                }
            }

            /// The inverse of `encode_plain`.
            pub(super) fn decode_plain(op: u8, payload: &[u8]) -> Result<Command, CommandError> {
                match op {
                    $($op => {
                        type Fields = (Option<(ClientId, RequestId)>, UnixMs, ($($type,)*));
                        let (origin, at, ($($field,)*)) = codec::decode::<Fields, MAX_RECORD>(payload)
                            .map_err(|error| CommandError::Malformed { op, error })?;
                        Ok(Command { origin, at, client_time: None, change: Change::$name { $($field),* } })
                    })*
                    _ => Err(CommandError::UnknownOp(op)),
                }
            }
        }
    };
}

pub(super) use changes;
