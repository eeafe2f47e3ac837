//! Annotates reports with the records that are missing from the accounting database.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A report from the accounting database, with a summary of any records that the database lacks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportWithGaps<T> {
    /// The report.
    #[serde(flatten)]
    pub report: T,
    /// Records of the period that are missing from the database, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingRecords>,
}

/// Extends the report's schema with the `missing` field.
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
    /// Start of the period with missing records, or 0 if it goes back to installation.
    pub since_us: u64,
    /// End of the period with missing records.
    pub until_us: u64,
    /// Whether each coordinator has its own database. If so, those that led during the gap have the missing records.
    pub other_coordinators: bool,
}
