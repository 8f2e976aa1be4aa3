//! The estimated cost of function calls. Changing it changes which definitions are accepted.

use super::size::{CallEstimate, OperandEstimate, SizeEstimate, scaled};
use crate::cost::{AUTHORIZATION, CHARACTER, LIST, PATTERN, STRUCT};
use crate::types::CelType;
use crate::types::schema::DeclType;

/// The bytes of an address, for which both versions are possible.
const ADDRESS: u64 = 16;
/// Longest regular expression of a named format.
const FORMAT_PATTERN: f64 = 128.0;
/// Longest name of a format.
const FORMAT_NAME: u64 = 64;

/// Estimates the cost of one overload, or returns `None` if it depends only on the operator.
pub(super) fn estimate(
    function: &str,
    overload: &str,
    target: Option<&OperandEstimate>,
    arguments: &[OperandEstimate],
    sizes: Option<&DeclType>,
) -> Option<CallEstimate> {
    let of = |part: &OperandEstimate| {
        part.size
            .or_else(|| size_at(&part.path, sizes))
            .unwrap_or(SizeEstimate::UNKNOWN)
    };

    if let Some(estimate) = of_extension(overload, target, arguments, &of) {
        return Some(estimate);
    }

    let first = arguments.first().map(&of);
    let read = |factor: f64| first.map(|size| CallEstimate::of(size.cost(factor)));

    match function {
        "check" => Some(CallEstimate::of(AUTHORIZATION)),
        "fieldSelector" | "labelSelector" => first.map(|size| {
            let requirements = scaled(size.cost(0.5), (LIST + STRUCT) as f64);

            CallEstimate::of(
                LIST.saturating_add(size.cost(CHARACTER))
                    .saturating_add(requirements),
            )
        }),
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" | "includes" => {
            let target = target?;

            Some(CallEstimate::of(match element(target, sizes) {
                Some((is_text, element)) => {
                    let compared = if is_text {
                        1_u64.saturating_add(element.cost(CHARACTER))
                    } else {
                        1
                    };

                    of(target).max.saturating_mul(compared)
                }
                // A value of any type can be a list.
                None if function == "includes" => of(target).max,
                None => of(target).cost(CHARACTER),
            }))
        }
        "url" | "jsonpatch.escapeKey" => first.map(|size| CallEstimate::sized(size.cost(CHARACTER), size)),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => target
            .map(&of)
            .map(|size| CallEstimate::sized(size.cost(CHARACTER), size)),
        "replace" => Some(replace(of(target?), first?, of(arguments.get(1)?))),
        "split" => {
            let size = of(target?);

            let most = arguments
                .get(1)
                .and_then(|count| count.integer)
                .map_or(size.max, |count| count as u64);

            Some(CallEstimate::sized(
                size.cost(2.0 * CHARACTER),
                SizeEstimate { min: 0, max: most },
            ))
        }
        "join" => Some(join(target?, first, &of, sizes)),
        "find" | "findAll" => {
            let size = of(target?);
            let text = size.plus(SizeEstimate::fixed(1)).cost(CHARACTER);
            let cost = text.saturating_mul(first?.cost(PATTERN));

            Some(CallEstimate::sized(
                cost,
                SizeEstimate {
                    min: 0,
                    max: size.max,
                },
            ))
        }
        "ip" if overload == "cidr_ip" => Some(CallEstimate::of(1)),
        "cidr" | "isIP" | "isCIDR" | "ip" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
            read(CHARACTER)
        }
        "ip.isCanonical" => read(2.0 * CHARACTER),
        "containsIP" | "containsCIDR" => {
            let mut cost = scaled(2 * ADDRESS, CHARACTER);

            if function == "containsCIDR" {
                cost += scaled(ADDRESS, CHARACTER) + 1;
            }

            let parses = ["cidr_contains_ip_string", "cidr_contains_cidr_string"].contains(&overload);

            Some(CallEstimate::of(cost.saturating_add(if parses {
                first?.cost(CHARACTER)
            } else {
                0
            })))
        }
        "validate" => {
            first.map(|size| CallEstimate::of(scaled(size.cost(CHARACTER), FORMAT_PATTERN * PATTERN)))
        }
        "_==_" => equality(arguments),
        _ => None,
    }
}

/// The size that the schema allows at a path.
pub(super) fn size_at(path: &[String], sizes: Option<&DeclType>) -> Option<SizeEstimate> {
    let sizes = sizes?;
    let (variable, steps) = path.split_first()?;

    let found = match steps.split_first() {
        // Below the fields of a device are only maps, whose entries have a size also if they are selected by name.
        Some((field, entries)) if variable == "device" && !entries.iter().any(|step| step == "@keys") => {
            let entries = entries.iter().map(|_| "@values".to_owned());
            sizes.at_path(&std::iter::once(field.clone()).chain(entries).collect::<Vec<_>>())?
        }
        _ => sizes.at_path(steps)?,
    };

    Some(SizeEstimate {
        min: 0,
        max: found.max(),
    })
}

/// The size of the elements of a list, and whether they are texts.
fn element(list: &OperandEstimate, sizes: Option<&DeclType>) -> Option<(bool, SizeEstimate)> {
    let of = list.of.first_parameter()?;
    let mut path = list.path.clone();

    if !path.is_empty() {
        path.push("@items".to_owned());
    }

    let size = size_at(&path, sizes).unwrap_or(SizeEstimate::UNKNOWN);
    Some((matches!(of, CelType::String | CelType::Bytes), size))
}

fn replace(text: SizeEstimate, old: SizeEstimate, new: SizeEstimate) -> CallEstimate {
    let divided = |text: u64, by: u64| (text as f64 / by as f64).ceil() as u64;
    let mut count = SizeEstimate::fixed(0);
    let mut kept = SizeEstimate::fixed(0);

    // The longest result.
    if old.min == 0 {
        count.max = text.max.saturating_add(1);
        kept.max = text.max;
    } else if new.max <= old.min {
        kept.max = text.max;
    } else {
        count.max = divided(text.max, old.min);
    }

    // The shortest result.
    if old.max == 0 {
        count.min = text.min.saturating_add(1);
        kept.min = text.min;
    } else if old.max <= new.min {
        kept.min = text.min;
    } else {
        count.min = divided(text.min, old.max);
    }

    CallEstimate::sized(text.cost(2.0 * CHARACTER), count.times(new).plus(kept))
}

fn join(
    list: &OperandEstimate,
    separator: Option<SizeEstimate>,
    of: &dyn Fn(&OperandEstimate) -> SizeEstimate,
    sizes: Option<&DeclType>,
) -> CallEstimate {
    let length = of(list);
    let mut size = element(list, sizes).map_or(SizeEstimate::fixed(0), |(_, element)| length.times(element));

    if let Some(separator) = separator {
        let count = SizeEstimate {
            min: length.min.saturating_sub(1),
            max: length.max.saturating_sub(1),
        };

        size = size.plus(separator.times(count));
    }

    CallEstimate::sized(size.cost(CHARACTER), size)
}

/// Equality of the types that the Kubernetes libraries have.
fn equality(arguments: &[OperandEstimate]) -> Option<CallEstimate> {
    let [left, right] = arguments else { return None };

    let CelType::Named(name) = &left.of else {
        return None;
    };

    if left.of != right.of {
        return None;
    }

    Some(CallEstimate::of(match *name {
        "kubernetes.NamedFormat" => scaled(FORMAT_NAME, CHARACTER),
        "kubernetes.URL" => scaled(right.size.map_or(1, |size| size.max), CHARACTER),
        _ => 1,
    }))
}

/// Functions of lists and sets that estimate themselves.
fn of_extension(
    overload: &str,
    target: Option<&OperandEstimate>,
    arguments: &[OperandEstimate],
    of: &dyn Fn(&OperandEstimate) -> SizeEstimate,
) -> Option<CallEstimate> {
    let creates = |factor: f64, size: SizeEstimate| {
        CallEstimate::sized(size.cost(factor).saturating_add(1 + LIST), size)
    };

    let integer =
        |part: &OperandEstimate, otherwise: u64| part.integer.map_or(otherwise, |value| value.max(0) as u64);

    let squared = |size: SizeEstimate| size.times(size);

    if let Some((kind, function)) = overload
        .strip_prefix("list_")
        .and_then(|rest| rest.rsplit_once('_'))
    {
        let factor = if ["string", "bytes"].contains(&kind) {
            2.0 + CHARACTER
        } else {
            2.0
        };

        match function {
            "sort" => return Some(creates(factor, squared(of(target?)))),
            "sortByAssociatedKeys" => return Some(creates(factor, squared(of(arguments.first()?)))),
            _ => {}
        }
    }

    match overload {
        "list_slice" => {
            let [start, end] = arguments else { return None };
            let length = integer(end, of(target?).max).wrapping_sub(integer(start, 0));
            Some(creates(1.0, SizeEstimate::fixed(length)))
        }
        "lists_range" => Some(creates(
            1.0,
            SizeEstimate::fixed(integer(arguments.first()?, u64::MAX)),
        )),
        "list_reverse" => Some(creates(1.0, of(target?))),
        "list_flatten" | "list_flatten_int" => {
            let depth = arguments.first().map_or(1, |depth| integer(depth, u64::MAX));
            Some(creates(depth as f64, of(target?)))
        }
        "list_distinct" => Some(creates(2.0, squared(of(target?)))),
        "list_sets_contains_list" | "list_sets_intersects_list" | "list_sets_equivalent_list" => {
            let [left, right] = arguments else { return None };

            let factor = if overload == "list_sets_equivalent_list" {
                2.0
            } else {
                1.0
            };

            Some(CallEstimate::of(
                of(left).times(of(right)).cost(factor).saturating_add(1),
            ))
        }
        _ => None,
    }
}
