//! Formats amounts and lists for messages.

/// Formats thousandths of a GPU as a number of GPUs: 1500 becomes `1.5`.
pub fn gpus(milli: u64) -> String {
    if milli.is_multiple_of(1000) {
        (milli / 1000).to_string()
    } else {
        format!("{}.{:03}", milli / 1000, milli % 1000)
            .trim_end_matches('0')
            .to_owned()
    }
}

/// Joins the items with commas, or returns `none` if there are no items.
pub fn list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<&str> = items.into_iter().collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::gpus;

    #[test]
    fn formats_thousandths_as_decimal() {
        let table = [
            (0, "0"),
            (1_000, "1"),
            (1_500, "1.5"),
            (250, "0.25"),
            (1, "0.001"),
            (64_010, "64.01"),
        ];
        for (milli, expected) in table {
            assert_eq!(gpus(milli), expected);
        }
    }
}
