//! Estimates the memory that a node accounts for records and rows, for tools that plan an import.

pub(crate) use jumpgate_types::api::key_usage::record_bytes as of_record;

/// The address, version and hash of a row.
pub(crate) const ROW_BYTES: usize = 30;

/// The memory of a member of a large collection. The order of a sorted set has a second item.
pub(crate) fn of_row(bytes: usize, is_sorted: bool) -> usize {
    of_item(ROW_BYTES, bytes) + if is_sorted { of_item(8, bytes.min(256)) } else { 0 }
}

/// An item shares a leaf with others, unless its value is large.
fn of_item(beside: usize, bytes: usize) -> usize {
    let packed = 2 + beside + bytes;
    packed + packed.min(512) / 8 + if bytes > 256 { 64 } else { 10 }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_record_has_the_overhead_that_a_table_accounts() {
        assert_eq!(super::of_record(0, 0, false), jumpgate_core::store::RECORD_OVERHEAD_BYTES);
    }
}
