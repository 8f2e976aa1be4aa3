//! Turns the used share of a resource into a score, along a line through points of percentage and score.
//!
//! Upstream: `pkg/scheduler/framework/plugins/helper`.

/// The value of a line through the points at the percentage `part` of `whole`, rounded down.
pub(super) fn shaped(points: &[(i64, i64)], part: i64, whole: i64) -> i64 {
    let at = i128::from(part) * 100;
    let whole = i128::from(whole);
    let next = points.partition_point(|(percent, _)| i128::from(*percent) * whole < at);
    let (left, low) = points[next.saturating_sub(1)];
    let (right, high) = points[next.min(points.len() - 1)];
    let rise = i128::from(high - low) * (at - i128::from(left) * whole);
    let run = i128::from(right - left) * whole;

    // A division of 128 bits is a call that takes longer than the rest of a score.
    if let (Ok(rise), Ok(run @ 1..)) = (i64::try_from(rise), i64::try_from(run)) {
        return low + rise.div_euclid(run);
    }

    low + rise
        .checked_div_euclid(run)
        .and_then(|rise| i64::try_from(rise).ok())
        .unwrap_or(0)
}

/// Like [`shaped`], at a whole percentage and rounded towards the value of the point before it.
pub(super) fn stepped(points: &[(i64, i64)], part: i64, whole: i64) -> i64 {
    let at = i64::try_from(i128::from(part.clamp(0, whole)) * 100 / i128::from(whole)).unwrap_or(100);
    let next = points.partition_point(|(percent, _)| *percent < at);
    let (left, low) = points[next.saturating_sub(1)];
    let (right, high) = points[next.min(points.len() - 1)];

    low + ((high - low) * (at - left))
        .checked_div(right - left)
        .unwrap_or(0)
}
