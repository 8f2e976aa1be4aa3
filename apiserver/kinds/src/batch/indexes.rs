//! Lists of indexes in text form, such as `0-3,7`.

/// Returns the number of indexes in a text, or the error in it. Every index must be below `completions`.
pub(crate) fn count(text: &str, completions: i64) -> Result<i64, String> {
    if text.is_empty() {
        return Ok(0);
    }

    let mut total = 0;
    let mut last = None;

    for part in text.split(',') {
        let (start, end) = interval(part, completions)?;

        if let Some(last) = last.filter(|last| *last >= start) {
            return Err(format!(
                "non-increasing order, previous: {last}, current: {start}"
            ));
        }

        total += end - start + 1;
        last = Some(end);
    }

    Ok(total)
}

/// The first index that is in both texts. Malformed parts are ignored.
pub(crate) fn overlap(left: &str, right: &str, completions: i64) -> Option<i64> {
    let read = |text: &str| -> Vec<(i64, i64)> {
        text.split(',')
            .filter_map(|part| interval(part, completions).ok())
            .collect()
    };

    let left = read(left);
    let right = read(right);
    let mut at_left = 0;
    let mut at_right = 0;

    while let (Some(one), Some(other)) = (left.get(at_left), right.get(at_right)) {
        if one.0 <= other.1 && other.0 <= one.1 {
            return Some(one.0.max(other.0));
        }

        if one.0 <= other.0 {
            at_left += 1;
        } else {
            at_right += 1;
        }
    }

    None
}

fn interval(text: &str, completions: i64) -> Result<(i64, i64), String> {
    let parts: Vec<&str> = text.split('-').collect();

    if parts.len() > 2 {
        return Err(format!(
            "the fragment {text:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        ));
    }

    let start = index(parts[0], completions)?;

    let Some(end) = parts.get(1) else {
        return Ok((start, start));
    };

    let end = index(end, completions)?;

    if start >= end {
        return Err(format!("non-increasing order, previous: {start}, current: {end}"));
    }

    Ok((start, end))
}

fn index(text: &str, completions: i64) -> Result<i64, String> {
    let index: i64 = text
        .parse()
        .map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;

    if index >= completions {
        Err(format!("too large index: {text:?}"))
    } else {
        Ok(index)
    }
}
