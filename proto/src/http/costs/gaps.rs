//! Every report from the database says which records it lacks.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A report from the database, with the records that are missing from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportWithGaps<T> {
    /// The report.
    #[serde(flatten)]
    pub report: T,
    /// Records of the period that the database lacks. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingRecords>,
}

/// The description of the report itself, with one field more.
impl<T: JsonSchema> JsonSchema for ReportWithGaps<T> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("ReportWithGaps<{}>", T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut missing = generator.subschema_for::<MissingRecords>();
        let description = "Records of the period that are missing from the database, if any.";
        missing.insert("description".to_owned(), description.into());
        let mut schema = T::json_schema(generator);
        schema.ensure_object()["properties"]["missing"] = missing.to_value();
        schema
    }
}

/// Records that the database has lost or never received. Runs, metrics and models of that time may be missing, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingRecords {
    /// Number of missing records.
    pub records: u64,
    /// The records were made after this time. 0: since the platform was installed.
    pub since_us: u64,
    /// The records were made before this time.
    pub until_us: u64,
    /// Whether each coordinator has a database of its own. The records are then in those of the coordinators that were
    /// the leader at the time.
    pub other_coordinators: bool,
}
