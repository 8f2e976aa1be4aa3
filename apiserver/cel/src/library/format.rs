//! `format`: texts with placeholders, such as `'%s has %d'.format([name, count])`.

use crate::error::EvalError;
use crate::library::strings::LENGTH_MAX;
use crate::value::{CelValue, ListValue, MapValue};
use values::go::quote;

/// Decimal places that are printed at most.
const PRECISION_MAX: usize = 1000;
const PRECISION: usize = 6;

/// A placeholder: its letter and the number after the dot.
pub(crate) struct Placeholder {
    pub(crate) letter: char,
    precision: Option<usize>,
}

/// Reads the placeholder after a percent sign, and returns it with its length.
pub(crate) fn read(text: &str) -> Result<(Placeholder, usize), String> {
    let failed = |why: String| Err(format!("could not parse formatting clause: {why}"));
    let mut length = 0;
    let mut precision = None;

    if let Some(rest) = text.strip_prefix('.') {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();

        if digits == rest.len() {
            return failed(
                "error while parsing precision: could not find end of precision specifier".to_owned(),
            );
        }

        let Ok(number) = rest[..digits].parse() else {
            let number = quote(&rest[..digits]);

            let why = if digits == 0 {
                "invalid syntax"
            } else {
                "value out of range"
            };

            return failed(format!(
                "error while parsing precision: error while converting precision to integer: strconv.Atoi: parsing {number}: {why}"
            ));
        };

        precision = Some(number);
        length = 1 + digits;
    }

    let letter = text[length..].chars().next().unwrap_or_default();

    if !"sdfebxXo".contains(letter) {
        return failed(format!("unrecognized formatting clause \"{letter}\""));
    }

    Ok((Placeholder { letter, precision }, length + letter.len_utf8()))
}

/// Replaces the placeholders of a text.
pub(crate) fn format<'a>(arguments: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    let [CelValue::String(template), CelValue::List(values)] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let mut text = String::with_capacity(template.len());
    let mut rest: &str = template;
    let mut index = 0;

    while let Some(percent) = rest.find('%') {
        text.push_str(&rest[..percent]);
        rest = &rest[percent + 1..];

        if let Some(after) = rest.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }

        let value = values
            .get(index)
            .ok_or_else(|| EvalError::new(format!("index {index} out of range")))??;

        if rest.is_empty() {
            return Err(EvalError::new("unexpected end of string"));
        }

        let (placeholder, length) = read(rest).map_err(EvalError::new)?;
        let shown = show(&placeholder, &value);
        text.push_str(&shown.map_err(|why| EvalError::new(format!("error during formatting: {why}")))?);

        if text.len() > LENGTH_MAX {
            return Err(EvalError::MEMORY);
        }

        rest = &rest[length..];
        index += 1;
    }

    text.push_str(rest);
    Ok(CelValue::text(text))
}

/// Why a type does not fit a placeholder.
pub(crate) fn unfit(letter: char, type_name: &str) -> String {
    let rule = match letter {
        's' => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps"
        }
        'd' => "decimal clause can only be used on integers",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        'b' => "only integers and bools can be formatted as binary",
        'o' => "octal clause can only be used on integers",
        _ => "only integers, byte buffers, and strings can be formatted as hex",
    };

    format!("{rule}, was given {type_name}")
}

fn show(placeholder: &Placeholder, value: &CelValue<'_>) -> Result<String, String> {
    let Placeholder { letter, precision } = placeholder;
    let precision = precision.unwrap_or(PRECISION).min(PRECISION_MAX);

    Ok(match (letter, value) {
        ('s', _) => return show_text(value),
        ('d', CelValue::Int(_) | CelValue::Uint(_)) => value.to_string(),
        ('f', _) => fixed(number(*letter, value)?, precision),
        ('e', _) => scientific(number(*letter, value)?, precision),
        ('b', CelValue::Bool(value)) => u8::from(*value).to_string(),
        ('b' | 'o' | 'x' | 'X', CelValue::Int(value)) => {
            format!(
                "{}{}",
                if *value < 0 { "-" } else { "" },
                in_base(*letter, value.unsigned_abs())
            )
        }
        ('b' | 'o' | 'x' | 'X', CelValue::Uint(value)) => in_base(*letter, *value),
        ('x' | 'X', CelValue::String(text)) => hexadecimal(*letter, text.as_bytes()),
        ('x' | 'X', CelValue::Bytes(bytes)) => hexadecimal(*letter, bytes),
        _ => return Err(unfit(*letter, value.type_name())),
    })
}

fn in_base(letter: char, number: u64) -> String {
    match letter {
        'b' => format!("{number:b}"),
        'o' => format!("{number:o}"),
        'x' => format!("{number:x}"),
        _ => format!("{number:X}"),
    }
}

fn hexadecimal(letter: char, bytes: &[u8]) -> String {
    let digits = |byte: &u8| {
        if letter == 'x' {
            format!("{byte:02x}")
        } else {
            format!("{byte:02X}")
        }
    };

    bytes.iter().map(digits).collect()
}

fn number(letter: char, value: &CelValue<'_>) -> Result<f64, String> {
    match value {
        CelValue::Double(number) => Ok(*number),
        CelValue::String(text) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => {
            text.parse().map_err(|_| unfit(letter, "string"))
        }
        _ => Err(unfit(letter, value.type_name())),
    }
}

fn infinity(number: f64) -> Option<&'static str> {
    match number {
        _ if number.is_nan() => Some("NaN"),
        f64::INFINITY => Some("∞"),
        f64::NEG_INFINITY => Some("-∞"),
        _ => None,
    }
}

/// Prints a number with commas between thousands.
fn fixed(number: f64, precision: usize) -> String {
    if let Some(text) = infinity(number) {
        return text.to_owned();
    }

    let text = format!("{number:.precision$}");

    let (sign, digits) = text
        .strip_prefix('-')
        .map_or(("", &*text), |digits| ("-", digits));

    let whole = digits.find('.').unwrap_or(digits.len());
    let mut grouped = sign.to_owned();

    for (index, letter) in digits.char_indices() {
        if index > 0 && index < whole && (whole - index).is_multiple_of(3) {
            grouped.push(',');
        }

        grouped.push(letter);
    }

    grouped
}

/// Prints a number with an exponent. In upstream, the precision is the least number of characters.
fn scientific(number: f64, width: usize) -> String {
    if let Some(text) = infinity(number) {
        return format!("{text:>width$}");
    }

    let text = format!("{number:.PRECISION$e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));

    let (sign, exponent) = exponent
        .strip_prefix('-')
        .map_or(("", exponent), |exponent| ("⁻", exponent));

    let raised = |digit: char| {
        "⁰¹²³⁴⁵⁶⁷⁸⁹"
            .chars()
            .nth(digit as usize - '0' as usize)
            .unwrap_or(digit)
    };

    let exponent: String = format!("{exponent:0>2}").chars().map(raised).collect();
    format!("{:>width$}", format!("{digits}×10{sign}{exponent}"))
}

fn show_text(value: &CelValue<'_>) -> Result<String, String> {
    Ok(match value {
        CelValue::Null => "null".to_owned(),
        CelValue::List(list) => show_list(list)?,
        CelValue::Map(map) => show_map(map)?,
        CelValue::Bytes(bytes) => std::str::from_utf8(bytes)
            .map_err(|_| {
                "could not convert argument \"invalid UTF-8 in bytes, cannot convert to string\" to string"
            })?
            .to_owned(),
        CelValue::Bool(_)
        | CelValue::Int(_)
        | CelValue::Uint(_)
        | CelValue::Double(_)
        | CelValue::String(_)
        | CelValue::Timestamp(_)
        | CelValue::Duration(_)
        | CelValue::Type(_) => value.to_string(),
        _ => return Err(unfit('s', value.type_name())),
    })
}

/// Prints a value inside of a list or map as a literal.
fn show_element(value: &CelValue<'_>) -> Result<String, String> {
    Ok(match value {
        CelValue::String(text) => quote(text),
        CelValue::Bytes(_) => format!("b{}", quote(&show_text(value)?)),
        CelValue::Timestamp(_) => format!("timestamp({})", quote(&value.to_string())),
        CelValue::Duration(_) => format!("duration({})", quote(&value.to_string())),
        CelValue::Double(number) if number.is_finite() => format!("{number:.PRECISION$}"),
        CelValue::Double(_) => quote(&value.to_string()),
        CelValue::Optional(_) => return Err(format!("no formatting function for {}", value.type_name())),
        _ => show_text(value)?,
    })
}

/// Collects the printed parts of a list or map, until they are too long together.
fn within_length(parts: impl Iterator<Item = Result<String, String>>) -> Result<Vec<String>, String> {
    let mut length = 0;

    let counted = parts.map(|part| {
        length += part.as_ref().map_or(0, String::len) + size_of::<String>();

        if length > LENGTH_MAX {
            Err(EvalError::MEMORY.to_string())
        } else {
            part
        }
    });

    counted.collect()
}

fn show_list(list: &ListValue<'_>) -> Result<String, String> {
    let items = within_length(
        list.iter()
            .map(|item| show_element(&item.map_err(|error| error.to_string())?)),
    )?;

    Ok(format!("[{}]", items.join(", ")))
}

fn show_map(map: &MapValue<'_>) -> Result<String, String> {
    let mut entries = within_length(map.entries().map(|(key, value)| {
        if !matches!(
            key,
            CelValue::String(_) | CelValue::Bool(_) | CelValue::Int(_) | CelValue::Uint(_)
        ) {
            return Err(format!(
                "no formatting function for map key of type {}",
                key.type_name()
            ));
        }

        let value = value.map_err(|error| error.to_string())?;
        Ok(format!("{}:{}", show_element(&key)?, show_element(&value)?))
    }))?;

    entries.sort();
    Ok(format!("{{{}}}", entries.join(", ")))
}
