//! One Parquet file, written row by row. It holds one row group in memory.

use std::fs::File;
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use types::Nanos;

/// With the longest names, a row group takes about 70 MiB.
const GROUP_ROWS: u64 = 1 << 16;

/// The type of a column.
#[derive(Clone, Copy)]
pub(crate) enum Type {
    /// An unsigned 64-bit number.
    Id,
    /// A signed 64-bit number, so that queries can subtract it.
    Number,
    /// Microseconds in UTC. Many readers lack nanoseconds.
    Time,
    Text,
    Bytes,
}

/// A value for a column of the [`Type`] with the same name.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Null,
    Id(u64),
    Number(u64),
    Time(Nanos),
    Text(&'a str),
    Bytes(&'a [u8]),
}

/// The values of a column in the current row group. It uses either `numbers` or `strings`.
#[derive(Default)]
struct Column {
    numbers: Vec<i64>,
    strings: Vec<ByteArray>,
    /// Parquet's definition levels: 0 for each null and 1 for each value.
    levels: Vec<i16>,
}

/// A table of `N` columns.
pub(crate) struct Writer<'f, const N: usize> {
    file: SerializedFileWriter<&'f File>,
    columns: [Column; N],
    rows: u64,
}

impl<'f, const N: usize> Writer<'f, N> {
    pub(crate) fn new(file: &'f File, columns: [(&str, Type); N]) -> Result<Self, ParquetError> {
        let fields = columns.map(|(name, kind)| match kind {
            Type::Id => format!("optional int64 {name} (INTEGER(64,false));"),
            Type::Number => format!("optional int64 {name};"),
            Type::Time => format!("optional int64 {name} (TIMESTAMP(MICROS,true));"),
            Type::Text => format!("optional binary {name} (STRING);"),
            Type::Bytes => format!("optional binary {name};"),
        });
        let schema = parse_message_type(&format!("message schema {{ {} }}", fields.join(" ")))?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            // Columns of unique values, such as times, give up their dictionary early.
            .set_dictionary_page_size_limit(32 << 10)
            // Statistics of pages would stay in memory until the file is closed.
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_offset_index_disabled(true);
        let file = SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties.build()))?;
        Ok(Writer { file, columns: columns.map(|_| Column::default()), rows: 0 })
    }

    pub(crate) fn push(&mut self, row: [Value<'_>; N]) -> Result<(), ParquetError> {
        for (column, value) in self.columns.iter_mut().zip(&row) {
            column.levels.push(i16::from(!matches!(value, Value::Null)));
            match *value {
                Value::Null => {}
                Value::Id(id) => column.numbers.push(id.cast_signed()),
                Value::Number(number) => column.numbers.push(number.try_into().unwrap_or(i64::MAX)),
                Value::Time(time) => column.numbers.push(time.0.div_euclid(1_000)),
                Value::Text(text) => column.strings.push(text.into()),
                Value::Bytes(bytes) => column.strings.push(bytes.into()),
            }
        }
        self.rows += 1;
        if self.rows.is_multiple_of(GROUP_ROWS) { self.end_group() } else { Ok(()) }
    }

    /// Completes the file, and returns the number of its rows.
    pub(crate) fn finish(mut self) -> Result<u64, ParquetError> {
        if !self.rows.is_multiple_of(GROUP_ROWS) {
            self.end_group()?;
        }
        self.file.close()?;
        Ok(self.rows)
    }

    fn end_group(&mut self) -> Result<(), ParquetError> {
        let mut group = self.file.next_row_group()?;
        for Column { numbers, strings, levels } in self.columns.iter_mut().map(std::mem::take) {
            let mut column = group.next_column()?.expect("the schema has N columns");
            match column.untyped() {
                ColumnWriter::Int64ColumnWriter(writer) => {
                    writer.write_batch(&numbers, Some(&levels), None)?
                }
                ColumnWriter::ByteArrayColumnWriter(writer) => {
                    writer.write_batch(&strings, Some(&levels), None)?
                }
                _ => unreachable!("the schema has no other types"),
            };
            column.close()?;
        }
        group.close().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::Field;

    use super::{GROUP_ROWS, Nanos, Type, Value, Writer};

    #[test]
    fn extreme_values_and_nulls_read_back() -> Result<(), parquet::errors::ParquetError> {
        let file = tempfile::tempfile()?;
        let columns = [("a", Type::Id), ("b", Type::Number), ("c", Type::Time), ("d", Type::Bytes)];
        let mut writer = Writer::new(&file, columns)?;
        (0..=GROUP_ROWS).try_for_each(|_| writer.push([Value::Null; 4]))?;
        writer.push([
            Value::Id(u64::MAX),
            Value::Number(u64::MAX),
            Value::Time(Nanos(-1)),
            Value::Bytes(b"\xff"),
        ])?;
        assert_eq!(writer.finish()?, GROUP_ROWS + 2);

        let (reader, mut fields) = (SerializedFileReader::new(file)?, Vec::new());
        for row in reader.get_row_group(1)?.get_row_iter(None)? {
            fields.extend(row?.get_column_iter().map(|(_, field)| field.clone()));
        }
        assert_eq!(fields[..4], [const { Field::Null }; 4]);
        let bytes = Field::Bytes(vec![0xff].into());
        assert_eq!(
            fields[4..],
            [Field::ULong(u64::MAX), Field::Long(i64::MAX), Field::TimestampMicros(-1), bytes]
        );
        Ok(())
    }
}
