//! Scalar values: whether Go accepts them for a type, the error if not, and the canonical form.

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

use super::position::TypedPath;
use super::{MismatchedValue, TypeError};
use crate::node::{Schema, SchemaShape};
use crate::quantity::Quantity;
use crate::{Tree, double, time};

/// Go's decoder ignores the unused bits of the last character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Converts a scalar to its canonical form. An object or a list in place of a scalar is an error, and vice versa.
pub(super) fn conform(schema: &Schema, tree: &mut Tree, at: Option<&TypedPath<'_>>) -> Result<(), TypeError> {
    match (&schema.shape, &*tree) {
        (SchemaShape::String, Tree::String(_)) | (SchemaShape::Boolean, Tree::Bool(_)) => Ok(()),
        (SchemaShape::Integer { bits }, Tree::Number(number)) => match number.as_i64() {
            Some(value) if *bits == 64 || i32::try_from(value).is_ok() => Ok(()),
            _ => Err(mismatch(schema, &schema.go, tree, at)),
        },
        (SchemaShape::Number, Tree::Number(number)) => {
            if let Some(value) = number.as_f64().filter(|_| number.is_f64()) {
                *tree = double::tree(value);
            }

            Ok(())
        }
        (SchemaShape::Bytes, Tree::String(text)) if is_plain_base64(text.as_bytes()) => Ok(()),
        (SchemaShape::Bytes, Tree::String(text)) => {
            if let Some(canonical) = canonical_base64(text)? {
                *tree = Tree::String(canonical);
            }

            Ok(())
        }
        (SchemaShape::IntOrString, Tree::String(_)) => Ok(()),
        (SchemaShape::IntOrString, Tree::Number(number))
            if number.as_i64().is_some_and(|value| i32::try_from(value).is_ok()) =>
        {
            Ok(())
        }
        (SchemaShape::IntOrString, _) => Err(mismatch(schema, "int32", tree, at)),
        (SchemaShape::Quantity, Tree::String(text)) if is_plain_quantity(text) => Ok(()),
        (SchemaShape::Quantity, _) => quantity(tree),
        (SchemaShape::Time | SchemaShape::MicroTime, Tree::String(text)) => {
            let micro = matches!(schema.shape, SchemaShape::MicroTime);

            if let Some(canonical) = time::canonical(text, micro).map_err(TypeError::Value)? {
                *tree = Tree::String(canonical);
            }

            Ok(())
        }
        (SchemaShape::Time | SchemaShape::MicroTime, _) => Err(mismatch(schema, "string", tree, at)),
        _ => Err(mismatch(schema, &schema.go, tree, at)),
    }
}

/// Recognizes most canonical quantities without parsing them: whole numbers that no larger suffix can shorten.
fn is_plain_quantity(text: &str) -> bool {
    let (digits, suffix) = text.split_at(text.bytes().take(9).take_while(u8::is_ascii_digit).count());

    let step = match suffix {
        "" | "m" | "k" | "M" | "G" => 1000,
        "Ki" | "Mi" | "Gi" => 1024,
        _ => return false,
    };

    text == "0" || (!digits.starts_with('0') && digits.parse::<u32>().is_ok_and(|number| number % step != 0))
}

/// Recognizes canonical base64 without decoding it: it has its padding, and the unused bits are zero.
fn is_plain_base64(text: &[u8]) -> bool {
    let digits = match text {
        [digits @ .., last, b'=', b'='] if b"AQgw".contains(last) => digits,
        [digits @ .., last, b'='] if b"AEIMQUYcgkosw048".contains(last) => digits,
        digits => digits,
    };

    let is_digit =
        |byte: u8| ((byte | 0x20).wrapping_sub(b'a') < 26) | (byte.wrapping_sub(b'/') < 11) | (byte == b'+');

    text.len().is_multiple_of(4) && digits.iter().fold(true, |all, byte| all & is_digit(*byte))
}

fn mismatch(schema: &Schema, go: &str, tree: &Tree, at: Option<&TypedPath<'_>>) -> TypeError {
    let numeric = matches!(
        schema.shape,
        SchemaShape::Integer { .. } | SchemaShape::Number | SchemaShape::IntOrString
    );

    let value = match tree {
        Tree::Number(number) if numeric => MismatchedValue::Number(number.to_string()),
        other => MismatchedValue::OfType(super::json_type(other)),
    };

    let kinds = (super::go_kind(tree), kind_of_schema(schema));

    TypeError::Mismatch {
        value,
        place: TypedPath::go_place(at),
        go: go.to_owned(),
        kinds,
    }
}

fn kind_of_schema(schema: &Schema) -> &'static str {
    match schema.shape {
        SchemaShape::String => "string",
        SchemaShape::Boolean => "bool",
        SchemaShape::Integer { bits: 32 } => "int32",
        SchemaShape::Integer { .. } => "int64",
        SchemaShape::Number => "float64",
        SchemaShape::Struct(_) => "struct",
        SchemaShape::Map(_) => "map",
        SchemaShape::Bytes | SchemaShape::List(_) => "slice",
        _ => "encoded",
    }
}

fn quantity(tree: &mut Tree) -> Result<(), TypeError> {
    let parsed = match &*tree {
        Tree::String(text) => Quantity::parse(text.trim()),
        // Go passes the JSON text of any other value to the parser.
        other => Quantity::parse(&other.to_string()),
    };

    let canonical = parsed
        .map_err(|error| TypeError::Value(error.to_string()))?
        .to_string();

    if !matches!(&*tree, Tree::String(text) if *text == canonical) {
        *tree = Tree::String(canonical);
    }

    Ok(())
}

/// Converts base64 to its canonical form. Returns `None` if the text already has that form.
fn canonical_base64(text: &str) -> Result<Option<String>, TypeError> {
    let breaks = text.contains(['\r', '\n']);

    let bare: std::borrow::Cow<'_, str> = if breaks {
        text.replace(['\r', '\n'], "").into()
    } else {
        text.into()
    };

    let Ok(bytes) = BASE64.decode(bare.as_bytes()) else {
        return Err(TypeError::Value(format!(
            "illegal base64 data at input byte {}",
            base64_error_at(text.as_bytes())
        )));
    };

    let canonical = BASE64.encode(bytes);
    Ok((canonical != text).then_some(canonical))
}

/// Returns the position of the byte that Go's decoder reports.
fn base64_error_at(text: &[u8]) -> usize {
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
    let is_break = |byte: u8| byte == b'\r' || byte == b'\n';
    let mut in_quantum = 0;
    let mut quantum_at = 0;

    for (at, &byte) in text.iter().enumerate().filter(|(_, byte)| !is_break(**byte)) {
        if is_digit(byte) {
            if in_quantum == 0 {
                quantum_at = at;
            }

            in_quantum = (in_quantum + 1) % 4;
            continue;
        }

        if byte != b'=' || in_quantum < 2 {
            return at;
        }

        let mut rest = text
            .iter()
            .enumerate()
            .skip(at + 1)
            .filter(|(_, byte)| !is_break(**byte));

        if in_quantum == 2 {
            match rest.next() {
                None => return text.len(),
                Some((at, b'=')) => return rest.next().map_or(at, |(at, _)| at),
                Some((at, _)) => return at,
            }
        }

        return rest.next().map_or(text.len(), |(at, _)| at);
    }

    quantum_at
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        #[test]
        fn a_plain_quantity_is_canonical(text in "([0-9]{0,10}|[0-9]{1,4}000|1024|2048|64|1048576|999999488)(|m|k|M|G|Ki|Mi|Gi|Ti|K)") {
            let printed = Quantity::parse(&text).map(|quantity| quantity.to_string());
            prop_assert!(!is_plain_quantity(&text) || printed == Ok(text));
        }

        #[test]
        fn plain_base64_is_canonical(text in "([A-Za-z0-9+/]{4}){0,2}([A-Za-z0-9+/][*-{]{1,3})?={0,2}") {
            prop_assert_eq!(is_plain_base64(text.as_bytes()), canonical_base64(&text) == Ok(None));
        }
    }

    #[test]
    fn usual_quantities_are_plain() {
        assert!(
            ["0", "2", "100m", "64Mi", "16393216001"].map(is_plain_quantity)
                == [true, true, true, true, false]
        );
    }

    #[test]
    fn base64_is_converted_or_refused_with_the_position() {
        let check = |text: &str, expected: &str| {
            let got = match canonical_base64(text) {
                Ok(None) => "same".to_owned(),
                Ok(Some(text)) => text,
                Err(error) => error.to_string(),
            };

            assert_eq!(got, expected, "{text:?}");
        };

        check("", "same");
        check("YQ==", "same");
        check("YR==", "YQ==");
        check("Y\nQ=\n=", "YQ==");
        check("x", "illegal base64 data at input byte 0");
        check("not base64!", "illegal base64 data at input byte 3");
        check("YWJjZ", "illegal base64 data at input byte 4");
        check("YQ=", "illegal base64 data at input byte 3");
        check("YQ==YQ==", "illegal base64 data at input byte 4");
    }
}
