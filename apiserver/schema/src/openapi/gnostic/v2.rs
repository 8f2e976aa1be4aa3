//! The messages of `openapi.v2` that the documents use.

use super::ValueEncoding::{Any, Choice, Each, Flag, Text, Within};
use super::{GnosticMessage, ValueEncoding, map};
use crate::Tree;

pub(super) static DOCUMENT: GnosticMessage = GnosticMessage {
    fields: &[
        ("swagger", 1, Text),
        ("info", 2, ValueEncoding::Message(&INFO)),
        ("paths", 8, ValueEncoding::Message(&PATHS)),
        ("definitions", 9, ValueEncoding::Message(&SCHEMAS)),
        ("security", 12, Each(&ValueEncoding::Message(&REQUIREMENT))),
        ("securityDefinitions", 13, ValueEncoding::Message(&SECURITY)),
    ],
    others: None,
    extensions: Some(16),
};

static INFO: GnosticMessage = GnosticMessage {
    fields: &[("title", 1, Text), ("version", 2, Text)],
    others: None,
    extensions: Some(7),
};

static REQUIREMENT: GnosticMessage = map(Within(1, &Each(&Text)));

static SECURITY: GnosticMessage = map(Within(2, &ValueEncoding::Message(&API_KEY)));

static API_KEY: GnosticMessage = GnosticMessage {
    fields: &[
        ("type", 1, Text),
        ("name", 2, Text),
        ("in", 3, Text),
        ("description", 4, Text),
    ],
    others: None,
    extensions: Some(5),
};

static PATHS: GnosticMessage = GnosticMessage {
    fields: &[],
    others: Some((2, ValueEncoding::Message(&PATH_ITEM))),
    extensions: Some(1),
};

static PATH_ITEM: GnosticMessage = GnosticMessage {
    fields: &[
        ("get", 2, ValueEncoding::Message(&OPERATION)),
        ("put", 3, ValueEncoding::Message(&OPERATION)),
        ("post", 4, ValueEncoding::Message(&OPERATION)),
        ("delete", 5, ValueEncoding::Message(&OPERATION)),
        ("options", 6, ValueEncoding::Message(&OPERATION)),
        ("head", 7, ValueEncoding::Message(&OPERATION)),
        ("patch", 8, ValueEncoding::Message(&OPERATION)),
        ("parameters", 9, Each(&PARAMETER)),
    ],
    others: None,
    extensions: Some(10),
};

static OPERATION: GnosticMessage = GnosticMessage {
    fields: &[
        ("tags", 1, Each(&Text)),
        ("description", 3, Text),
        ("operationId", 5, Text),
        ("produces", 6, Each(&Text)),
        ("consumes", 7, Each(&Text)),
        ("parameters", 8, Each(&PARAMETER)),
        ("responses", 9, ValueEncoding::Message(&RESPONSES)),
        ("schemes", 10, Each(&Text)),
        ("deprecated", 11, Flag),
    ],
    others: None,
    extensions: Some(13),
};

static PARAMETER: ValueEncoding = Within(1, &Choice(parameter));

/// Returns the message for a parameter, which is in the body, the path or the query.
fn parameter(tree: &Tree) -> &'static ValueEncoding {
    static OF_BODY: ValueEncoding = Within(1, &ValueEncoding::Message(&BODY));
    static OF_PATH: ValueEncoding = Within(2, &Within(4, &ValueEncoding::Message(&IN_PATH)));
    static OF_QUERY: ValueEncoding = Within(2, &Within(3, &ValueEncoding::Message(&IN_QUERY)));

    match tree["in"].as_str() {
        Some("body") => &OF_BODY,
        Some("path") => &OF_PATH,
        _ => &OF_QUERY,
    }
}

static BODY: GnosticMessage = GnosticMessage {
    fields: &[
        ("description", 1, Text),
        ("name", 2, Text),
        ("in", 3, Text),
        ("required", 4, Flag),
        ("schema", 5, ValueEncoding::Message(&SCHEMA)),
    ],
    others: None,
    extensions: Some(6),
};

static IN_PATH: GnosticMessage = GnosticMessage {
    fields: &[
        ("required", 1, Flag),
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", 5, Text),
        ("format", 6, Text),
        ("uniqueItems", 19, Flag),
    ],
    others: None,
    extensions: Some(22),
};

static IN_QUERY: GnosticMessage = GnosticMessage {
    fields: &[
        ("required", 1, Flag),
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", 6, Text),
        ("format", 7, Text),
        ("uniqueItems", 20, Flag),
    ],
    others: None,
    extensions: Some(23),
};

static RESPONSES: GnosticMessage = GnosticMessage {
    fields: &[],
    others: Some((1, Within(1, &ValueEncoding::Message(&RESPONSE)))),
    extensions: Some(2),
};

static RESPONSE: GnosticMessage = GnosticMessage {
    fields: &[
        ("description", 1, Text),
        ("schema", 2, Within(1, &ValueEncoding::Message(&SCHEMA))),
    ],
    others: None,
    extensions: Some(5),
};

/// Definitions and properties.
static SCHEMAS: GnosticMessage = map(ValueEncoding::Message(&SCHEMA));

static SCHEMA: GnosticMessage = GnosticMessage {
    fields: &[
        ("$ref", 1, Text),
        ("format", 2, Text),
        ("description", 4, Text),
        ("default", 5, Any),
        ("required", 19, Each(&Text)),
        ("enum", 20, Each(&Any)),
        (
            "additionalProperties",
            21,
            Within(1, &ValueEncoding::Message(&SCHEMA)),
        ),
        ("type", 22, Within(1, &Text)),
        ("items", 23, Within(1, &ValueEncoding::Message(&SCHEMA))),
        ("allOf", 24, Each(&ValueEncoding::Message(&SCHEMA))),
        ("properties", 25, ValueEncoding::Message(&SCHEMAS)),
    ],
    others: None,
    extensions: Some(31),
};
