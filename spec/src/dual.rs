//! A macro for types that are encoded differently in the HTTP API and the Raft log. Shared fields are written once.
//!
//! One struct cannot serve both. The API rejects unknown fields, omits absent ones and takes names as strings, so that
//! it can explain why a name is invalid. The log holds validated values, and its field order affects the state hash.

/// Declares a wire struct and a stored struct, with `Wire::from(&stored)` and `Stored::from_wire(wire, ..)`.
///
/// The two headers name the arguments of these conversions. The second may end with `, check EXPRESSION`, a `Result` that
/// is evaluated before any field. Groups of fields follow, in the order in which they are encoded:
///
/// - `shared`: fields of both structs, which the conversions copy. **A new field usually goes here.** `#[serde(..)]`
///   applies to both structs, `#[wire(..)]` and `#[stored(..)]` give serde options to one.
/// - `wire`, then `stored`: fields whose name, type or position differs, each with the expression that computes it.
macro_rules! dual_struct {
    (
        $(#[$wire_meta:meta])*
        pub struct $Wire:ident = from($stored:ident);
        $(#[$stored_meta:meta])*
        pub struct $Stored:ident = from_wire($wire:ident $(, $arg:ident: $Arg:ty)*) $(, check $check:expr)?;
        $(
            shared {$(
                $(#[doc = $doc:tt])*
                $(#[serde $serde:tt])? $(#[wire $wire_serde:tt])? $(#[stored $stored_serde:tt])?
                pub $field:ident: $Field:ty,
            )*}
            $(wire {$(
                $(#[$wire_field_meta:meta])*
                pub $wire_field:ident: $WireField:ty = $to_wire:expr,
            )*})?
            $(stored {$(
                $(#[$stored_field_meta:meta])*
                pub $stored_field:ident: $StoredField:ty = $to_stored:expr,
            )*})?
        )*
    ) => {
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$wire_meta])*
        pub struct $Wire {$(
            $($(#[doc = $doc])* $(#[serde $serde])? $(#[serde $wire_serde])? pub $field: $Field,)*
            $($($(#[$wire_field_meta])* pub $wire_field: $WireField,)*)?
        )*}

        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        $(#[$stored_meta])*
        pub struct $Stored {$(
            $($(#[doc = $doc])* $(#[serde $serde])? $(#[serde $stored_serde])? pub $field: $Field,)*
            $($($(#[$stored_field_meta])* pub $stored_field: $StoredField,)*)?
        )*}

        impl From<&$Stored> for $Wire {
            fn from($stored: &$Stored) -> Self {
                Self {$(
                    $($field: Clone::clone(&$stored.$field),)*
                    $($($wire_field: $to_wire,)*)?
                )*}
            }
        }

        impl $Stored {
            /// Converts from the wire type, failing on the first invalid value.
            pub fn from_wire($wire: $Wire $(, $arg: $Arg)*) -> Result<Self, $crate::InvalidValue> {
                $($check?;)?
                Ok(Self {$(
                    $($field: $wire.$field,)*
                    $($($stored_field: $to_stored,)*)?
                )*})
            }
        }
    };
}

pub(crate) use dual_struct;
