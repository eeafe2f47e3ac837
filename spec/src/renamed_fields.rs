//! Renamed JSON fields, whose old names must keep working.
//!
//! Requests accept the new name through `#[serde(alias)]`. Responses carry both names. Our own clients send and read
//! only the old name, which every coordinator version knows.

/// The (old name, new name) of each renamed field. A rename applies to every HTTP API type that has the field.
pub const RENAMED_FIELDS: [(&str, &str); 15] = [
    ("most_alive", "max_concurrent"),
    ("outlook", "start_estimate"),
    ("gives_way", "preempts"),
    ("claimant", "preemptor"),
    ("claimant_tenant", "preemptor_tenant"),
    ("spells", "allocations"),
    ("heard", "reachable"),
    ("heard_ago_ms", "heartbeat_age_ms"),
    ("words", "description"),
    ("turn", "tenant_position"),
    ("turns", "waiting_tenants"),
    ("kept", "unallocated"),
    ("holds_back", "blocked_runs"),
    ("judged", "checked"),
    ("in_parts", "partial_database"),
];

/// Makes a response type write the given fields under both names. The type needs `#[serde(remote = "ItsOwnName")]`,
/// which turns the derived code into inherent functions. Not for types that are stored or that deny unknown fields.
#[macro_export]
macro_rules! serialize_both_names {
    ($type:ident: $($field:ident as $standard:literal),+) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                type Released = $type;
                #[derive(serde::Serialize)]
                struct Both<'a> {
                    #[serde(flatten, with = "Released")]
                    released: &'a Released,
                    $(#[serde(rename = $standard, skip_serializing_if = "serde_json::Value::is_null")]
                    $field: serde_json::Value,)+
                }
                $(let $field = serde_json::to_value(&self.$field).map_err(serde::ser::Error::custom)?;)+
                serde::Serialize::serialize(&Both { released: self, $($field),+ }, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $type::deserialize(deserializer)
            }
        }
    };
}
