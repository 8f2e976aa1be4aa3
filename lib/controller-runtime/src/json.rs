//! Reads API lists and watch events in one pass and leaves the objects in them to a decoder that the caller
//! chooses.
//!
//! With generic envelopes (`List<T>`, `WatchEvent<T>`) the compiler repeats the whole parser for each `T`.

mod reader;

use std::borrow::Cow;

use json_tree::Value;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Error;

use self::reader::SkippingReader;
pub(crate) use self::reader::TEXT;

/// The zero value of a time in the API.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// `metadata` of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListMetadata {
    /// The position in the server's history at which the list was read.
    pub resource_version: String,
    /// Number of objects after those on this page.
    pub remaining_item_count: u64,
}

/// The JSON of a value. The decoder of this crate only finds its end, and does not check it.
#[derive(Debug, Clone)]
pub struct RawJson(pub Box<str>);

impl<'de> Deserialize<'de> for RawJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_newtype_struct(TEXT, RawJsonVisitor)
            .map(RawJson)
    }
}

struct RawJsonVisitor;

impl<'de> Visitor<'de> for RawJsonVisitor {
    type Value = Box<str>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("any value")
    }

    fn visit_borrowed_str<E>(self, text: &str) -> Result<Box<str>, E> {
        Ok(text.into())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Box<str>, D::Error> {
        Value::deserialize(deserializer).map(|tree| tree.to_string().into())
    }
}

/// Decodes the [`TEXT`] of a part of an object. The error has no position, because the reader of the object adds one.
pub(crate) fn part<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    T::deserialize(&mut SkippingReader::new(text))
}

/// Decodes the value at the start of `text` and returns it with its length in bytes.
///
/// # Errors
/// `text` does not start with such a value.
pub(crate) fn first<'a, T: Deserialize<'a>>(text: &'a str) -> Result<(T, usize), Error> {
    let mut reader = SkippingReader::new(text);

    match T::deserialize(&mut reader) {
        Ok(value) => Ok((value, reader.offset())),
        Err(error) => Err(reader.locate(error)),
    }
}

/// Like [`first`], for an object of the API. A field without a value may be `null` there, for example an empty list or the
/// time of a condition. Types in Rust usually reject this, so that such an object is decoded again without these fields.
/// It also loses `metadata.managedFields` then, which no client reads and which may be nested too deeply.
///
/// # Errors
/// `text` does not start with such an object.
pub(crate) fn object<T: DeserializeOwned>(text: &str) -> Result<(T, usize), Error> {
    first::<T>(text).or_else(|error| {
        let Some((text, length)) = without_nulls(text) else {
            return Err(error);
        };

        first(&text)
            .map(|(object, _)| (object, length))
            .map_err(|_| error)
    })
}

/// Returns a text and not a tree, so that the decoder of each type is compiled for one kind of input only.
fn without_nulls(text: &str) -> Option<(String, usize)> {
    let (_, length) = first::<IgnoredAny>(text).ok()?;
    let text = without_managed_fields(&text[..length]).map_or(Cow::Borrowed(&text[..length]), Cow::Owned);
    let (mut object, _) = first::<Value>(&text).ok()?;
    remove_nulls(&mut object);
    Some((object.to_string(), length))
}

/// The resource version of an object, if it is a number.
pub(crate) fn position(text: &str) -> Option<u64> {
    metadata_field(text, "resourceVersion")?.parse().ok()
}

/// A string in the metadata of an object. What follows it is not read.
pub(crate) fn metadata_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    <&str>::deserialize(&mut SkippingReader::new(from_field(text, &["metadata", name])?)).ok()
}

/// The text from the value of a nested field on.
pub(crate) fn from_field<'a>(text: &'a str, path: &[&str]) -> Option<&'a str> {
    let mut reader = SkippingReader::new(text);

    for wanted in path {
        reader.open(b'{', &"a map").ok()?;

        while reader.name().ok()?? != *wanted {
            reader.skip().ok()?;
        }
    }

    Some(&text[reader.offset()..])
}

/// Replaces their value by `null`. `None` if the object has none.
pub(crate) fn without_managed_fields(text: &str) -> Option<String> {
    let rest = from_field(text, &["metadata", "managedFields"])?;
    let (_, length) = first::<IgnoredAny>(rest).ok()?;

    Some(format!(
        "{}null{}",
        &text[..text.len() - rest.len()],
        &rest[length..]
    ))
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            // `k8s-openapi` requires this time.
            if let Some(time) = fields.get_mut("lastTransitionTime").filter(|time| time.is_null()) {
                *time = NO_TIME.into();
            }

            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

/// Reads a list. `read_item` decodes the object at the start of the text that it gets and returns the
/// object's length.
///
/// # Errors
/// `text` is not a list, or an item cannot be decoded.
pub(crate) fn list(
    text: &str,
    read_item: &mut dyn FnMut(&str) -> Result<usize, Error>,
) -> Result<ListMetadata, Error> {
    let mut metadata = ListMetadata::default();
    let mut reader = SkippingReader::new(text);
    reader.open(b'{', &"a list of objects")?;

    while let Some(name) = reader.name()? {
        match &*name {
            "metadata" => metadata = ListMetadata::deserialize(&mut reader)?,
            "items" => reader.items(read_item)?,
            _ => drop(reader.skip()?),
        }
    }

    Ok(metadata)
}

/// One line of a watch.
#[derive(Debug)]
pub(crate) struct RawWatchEvent<'a> {
    /// `ADDED`, `MODIFIED`, `DELETED`, `BOOKMARK` or `ERROR`.
    pub(crate) kind: Cow<'a, str>,
    /// Text that starts with the object.
    pub(crate) object: &'a str,
}

/// Splits a watch event. API servers write the type first, and then the object is not scanned here.
///
/// # Errors
/// `line` is not an event.
pub(crate) fn event(line: &str) -> Result<RawWatchEvent<'_>, Error> {
    let mut kind = None;
    let mut object = None;
    let mut reader = SkippingReader::new(line);
    reader.open(b'{', &"an event")?;

    while let Some(name) = reader.name()? {
        if name == "type" {
            kind = Some(reader.string(&"the type of an event")?);
            continue;
        }

        if name == "object" {
            object = Some(&line[reader.offset()..]);

            if kind.is_some() {
                break;
            }
        }

        reader.skip()?;
    }

    match (kind, object) {
        (Some(kind), Some(object)) => Ok(RawWatchEvent { kind, object }),
        _ => Err(Error::custom(
            "a watch event needs the fields `type` and `object`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;

    use super::*;

    /// Clients may write a condition without a time, and images may have no names. The service proxy and the scheduler
    /// got no more changes after such an object.
    #[test]
    fn an_object_may_have_nulls() {
        let service = r#"{"metadata":{"name":"a"},"status":{"conditions":[
            {"type":"A","status":"True","reason":"R","message":"","lastTransitionTime":null}]}}"#;

        let (decoded, length) = object::<Service>(&format!("{service}, {{")).expect("a Service");
        assert_eq!(decoded.metadata.name.as_deref(), Some("a"));
        assert_eq!(length, service.len());

        #[derive(Deserialize)]
        struct Image {
            #[serde(default)]
            names: Vec<String>,
            size: u32,
        }

        let (images, _) = object::<Vec<Image>>(r#"[{"names":null,"size":1}]"#).expect("images");
        assert!(images[0].names.is_empty());
        assert_eq!(images[0].size, 1);
        assert!(object::<Vec<Image>>(r#"[{"names":null,"size":"large"}]"#).is_err());
    }

    #[test]
    fn an_object_is_read_without_managed_fields_that_are_too_deep() {
        let deep = format!("{}1{}", r#"{"f:a":"#.repeat(200), "}".repeat(200));
        let service = format!(r#"{{"metadata":{{"managedFields":[{{"fieldsV1":{deep}}}],"name":"a"}}}}"#);
        let (decoded, length) = object::<Service>(&format!("{service}, {{")).expect("a Service");

        assert_eq!(
            (decoded.metadata.name.as_deref(), length),
            (Some("a"), service.len())
        );

        assert!(object::<Value>(&format!(r#"{{"metadata":{{}},"spec":{deep}}}"#)).is_err());
    }

    #[test]
    fn a_list_is_read_in_any_order_of_fields() {
        let read = |text: &str| {
            let mut numbers = Vec::new();

            let metadata = list(text, &mut |item| {
                let (number, length) = first::<Vec<i32>>(item)?;
                numbers.extend(number);
                Ok(length)
            })?;

            Ok::<_, Error>((metadata.resource_version, numbers))
        };

        let expected = ("7".to_owned(), vec![1, 2, 3]);
        let compact = r#"{"kind":"L","metadata":{"resourceVersion":"7"},"items":[[1,2],[3]]}"#;
        let spaced = "{ \"items\" : [ [1 , 2] ,\n [3] ] , \"metadata\" : { \"resourceVersion\" : \"7\" } }";
        assert_eq!(read(compact).expect("a list"), expected);
        assert_eq!(read(spaced).expect("a list"), expected);

        assert_eq!(
            read(r#"{"items":null}"#).expect("a list"),
            (String::new(), Vec::new())
        );

        assert!(read("[1]").is_err());

        assert!(
            read(&compact[..compact.len() - 2]).is_err(),
            "a response that was cut off"
        );
    }

    #[test]
    fn an_event_is_split_in_any_order_of_fields() {
        let split = |line: &str| {
            let event = event(line)?;
            let (object, _) = first::<Vec<i32>>(event.object)?;
            Ok::<_, Error>((event.kind.into_owned(), object))
        };

        let expected = ("ADDED".to_owned(), vec![1]);

        assert_eq!(
            split(r#"{"type":"ADDED","object":[1]}"#).expect("an event"),
            expected
        );

        assert_eq!(
            split(r#"{"object":[1],"x":{},"type":"ADDED"}"#).expect("an event"),
            expected
        );

        assert!(split(r#"{"type":"ADDED"}"#).is_err());

        assert!(
            split(r#"{"type":"ADDED","object":[1"#).is_err(),
            "a line that was cut off"
        );
    }
}
