//! Writes a statement in the FOCUS billing data format, as CSV or Parquet.

use crate::focus::{COLUMNS, Column, PLACES, Row, rows};
use crate::statement::Statement;
use parquet::data_type::{ByteArrayType, DataType, FixedLenByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;
use platform_spec::{DAY_US, Date};
use std::sync::Arc;

const ROW_GROUP_SIZE: usize = 100_000;

/// A file could not be encoded.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("failed to write CSV: {0}")]
    Csv(#[from] csv::Error),
    #[error("failed to write Parquet: {0}")]
    Parquet(#[from] ParquetError),
}

/// Encodes the statement as RFC 4180 CSV in UTF-8. Nulls become empty fields.
pub fn focus_csv(statement: &Statement) -> Result<Vec<u8>, FileError> {
    let mut writer = csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .from_writer(Vec::new());
    writer.write_record(COLUMNS.iter().map(|(name, _)| name))?;
    for row in rows(statement) {
        writer.write_record(COLUMNS.iter().map(|(_, column)| match column {
            Column::Text(value) => value(&row).map(escape_formula).unwrap_or_default(),
            Column::Number(value) => value(&row).map(decimal).unwrap_or_default(),
            Column::Time(value) => timestamp(value(&row)),
        }))?;
    }
    let bytes = writer.into_inner();
    Ok(bytes.map_err(|error| csv::Error::from(error.into_error()))?)
}

/// Prevents spreadsheet formula injection through user-chosen text such as run names.
fn escape_formula(text: String) -> String {
    match text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        true => format!("'{text}"),
        false => text,
    }
}

/// Formats a number, always with a decimal point so that readers do not infer an integer column.
fn decimal(number: i128) -> String {
    let (size, one) = (number.unsigned_abs(), 10_u128.pow(PLACES));
    let fraction = format!("{:0width$}", size % one, width = PLACES as usize);
    let sign = if number < 0 { "-" } else { "" };
    format!(
        "{sign}{}.{:0<1}",
        size / one,
        fraction.trim_end_matches('0')
    )
}

fn timestamp(at_us: u64) -> String {
    let seconds = at_us % DAY_US / 1_000_000;
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    format!(
        "{}T{hours:02}:{minutes:02}:{:02}Z",
        Date::from_unix_us(at_us),
        seconds % 60
    )
}

/// Encodes the statement as Parquet, with exact decimals and UTC timestamps.
pub fn focus_parquet(statement: &Statement) -> Result<Vec<u8>, FileError> {
    let fields = COLUMNS.iter().map(|(name, column)| match column {
        Column::Text(_) => format!("OPTIONAL BYTE_ARRAY {name} (STRING);"),
        Column::Number(_) => {
            format!("OPTIONAL FIXED_LEN_BYTE_ARRAY (16) {name} (DECIMAL(38,{PLACES}));")
        }
        Column::Time(_) => format!("OPTIONAL INT64 {name} (TIMESTAMP(MICROS,true));"),
    });
    let schema = parse_message_type(&format!(
        "message focus {{ {} }}",
        fields.collect::<String>()
    ))?;
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default())?;
    for rows in rows(statement).chunks(ROW_GROUP_SIZE) {
        let mut group = file.next_row_group()?;
        for (name, column) in COLUMNS {
            let missing = || ParquetError::General(format!("the schema has no column {name}"));
            let writer = group.next_column()?.ok_or_else(missing)?;
            match column {
                Column::Text(value) => write::<ByteArrayType>(writer, rows, |row| {
                    Some(value(row)?.into_bytes().into())
                }),
                Column::Number(value) => write::<FixedLenByteArrayType>(writer, rows, |row| {
                    Some(value(row)?.to_be_bytes().to_vec().into())
                }),
                Column::Time(value) => {
                    write::<Int64Type>(writer, rows, |row| Some(value(row).cast_signed()))
                }
            }?;
        }
        group.close()?;
    }
    Ok(file.into_inner()?)
}

fn write<T: DataType>(
    mut writer: SerializedColumnWriter<'_>,
    rows: &[Row<'_>],
    value: impl Fn(&Row<'_>) -> Option<T::T>,
) -> Result<(), ParquetError> {
    let values: Vec<Option<T::T>> = rows.iter().map(value).collect();
    let defined: Vec<i16> = values.iter().map(|value| value.is_some().into()).collect();
    let values: Vec<T::T> = values.into_iter().flatten().collect();
    writer
        .typed::<T>()
        .write_batch(&values, Some(&defined), None)?;
    writer.close()
}
