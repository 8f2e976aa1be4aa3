//! The messages of `openapi.v3` that the documents use.

use super::ValueEncoding::{Any, Choice, Each, Flag, Number, Text, Within};
use super::{GnosticMessage, ValueEncoding, map};
use crate::Tree;

pub(super) static DOCUMENT: GnosticMessage = GnosticMessage {
    fields: &[
        ("openapi", 1, Text),
        ("info", 2, ValueEncoding::Message(&INFO)),
        ("paths", 4, ValueEncoding::Message(&PATHS)),
        ("components", 5, ValueEncoding::Message(&COMPONENTS)),
    ],
    others: None,
    extensions: Some(9),
};

static INFO: GnosticMessage = GnosticMessage {
    fields: &[("title", 1, Text), ("version", 6, Text)],
    others: None,
    extensions: Some(7),
};

static COMPONENTS: GnosticMessage = GnosticMessage {
    fields: &[
        ("schemas", 1, ValueEncoding::Message(&SCHEMAS)),
        ("securitySchemes", 7, ValueEncoding::Message(&SECURITY)),
    ],
    others: None,
    extensions: Some(10),
};

static SECURITY: GnosticMessage = map(Within(1, &ValueEncoding::Message(&SECURITY_SCHEME)));

static SECURITY_SCHEME: GnosticMessage = GnosticMessage {
    fields: &[
        ("type", 1, Text),
        ("description", 2, Text),
        ("name", 3, Text),
        ("in", 4, Text),
    ],
    others: None,
    extensions: Some(9),
};

static PATHS: GnosticMessage = GnosticMessage {
    fields: &[],
    others: Some((1, ValueEncoding::Message(&PATH_ITEM))),
    extensions: Some(2),
};

static PATH_ITEM: GnosticMessage = GnosticMessage {
    fields: &[
        ("get", 4, ValueEncoding::Message(&OPERATION)),
        ("put", 5, ValueEncoding::Message(&OPERATION)),
        ("post", 6, ValueEncoding::Message(&OPERATION)),
        ("delete", 7, ValueEncoding::Message(&OPERATION)),
        ("options", 8, ValueEncoding::Message(&OPERATION)),
        ("head", 9, ValueEncoding::Message(&OPERATION)),
        ("patch", 10, ValueEncoding::Message(&OPERATION)),
        (
            "parameters",
            13,
            Each(&Within(1, &ValueEncoding::Message(&PARAMETER))),
        ),
    ],
    others: None,
    extensions: Some(14),
};

static OPERATION: GnosticMessage = GnosticMessage {
    fields: &[
        ("tags", 1, Each(&Text)),
        ("description", 3, Text),
        ("operationId", 5, Text),
        (
            "parameters",
            6,
            Each(&Within(1, &ValueEncoding::Message(&PARAMETER))),
        ),
        ("requestBody", 7, Within(1, &ValueEncoding::Message(&BODY))),
        ("responses", 8, ValueEncoding::Message(&RESPONSES)),
        ("deprecated", 10, Flag),
    ],
    others: None,
    extensions: Some(13),
};

static PARAMETER: GnosticMessage = GnosticMessage {
    fields: &[
        ("name", 1, Text),
        ("in", 2, Text),
        ("description", 3, Text),
        ("required", 4, Flag),
        ("schema", 10, Choice(schema)),
    ],
    others: None,
    extensions: Some(14),
};

static BODY: GnosticMessage = GnosticMessage {
    fields: &[
        ("description", 1, Text),
        ("content", 2, ValueEncoding::Message(&MEDIA_TYPES)),
        ("required", 3, Flag),
    ],
    others: None,
    extensions: Some(4),
};

static MEDIA_TYPES: GnosticMessage = map(ValueEncoding::Message(&MEDIA_TYPE));

static MEDIA_TYPE: GnosticMessage = GnosticMessage {
    fields: &[("schema", 1, Choice(schema))],
    others: None,
    extensions: Some(5),
};

static RESPONSES: GnosticMessage = GnosticMessage {
    fields: &[],
    others: Some((2, Within(1, &ValueEncoding::Message(&RESPONSE)))),
    extensions: Some(3),
};

static RESPONSE: GnosticMessage = GnosticMessage {
    fields: &[
        ("description", 1, Text),
        ("content", 3, ValueEncoding::Message(&MEDIA_TYPES)),
    ],
    others: None,
    extensions: Some(5),
};

/// Component schemas and properties.
static SCHEMAS: GnosticMessage = map(Choice(schema));

/// Returns the message for a schema or a reference to one.
fn schema(tree: &Tree) -> &'static ValueEncoding {
    static ITSELF: ValueEncoding = Within(1, &ValueEncoding::Message(&SCHEMA));
    static ELSEWHERE: ValueEncoding = Within(2, &ValueEncoding::Message(&REFERENCE));

    if tree.get("$ref").is_some() {
        &ELSEWHERE
    } else {
        &ITSELF
    }
}

static REFERENCE: GnosticMessage = GnosticMessage {
    fields: &[("$ref", 1, Text), ("description", 3, Text)],
    others: None,
    extensions: None,
};

static SCHEMA: GnosticMessage = GnosticMessage {
    fields: &[
        ("uniqueItems", 20, Flag),
        ("required", 23, Each(&Text)),
        ("enum", 24, Each(&Any)),
        ("type", 25, Text),
        ("allOf", 26, Each(&Choice(schema))),
        ("oneOf", 27, Each(&Choice(schema))),
        ("anyOf", 28, Each(&Choice(schema))),
        ("items", 30, Within(1, &Choice(schema))),
        ("properties", 31, ValueEncoding::Message(&SCHEMAS)),
        ("additionalProperties", 32, Within(1, &Choice(schema))),
        ("default", 33, Choice(default)),
        ("description", 34, Text),
        ("format", 35, Text),
    ],
    others: None,
    extensions: Some(36),
};

/// Returns the message for a default. It can contain only scalars, so that an object becomes an empty message.
fn default(tree: &Tree) -> &'static ValueEncoding {
    static NUMBER: ValueEncoding = Within(1, &Number);
    static FLAG: ValueEncoding = Within(2, &Flag);
    static TEXT: ValueEncoding = Within(3, &Text);

    static NOTHING: ValueEncoding = ValueEncoding::Message(&GnosticMessage {
        fields: &[],
        others: None,
        extensions: None,
    });

    match tree {
        Tree::Number(_) => &NUMBER,
        Tree::Bool(_) => &FLAG,
        Tree::String(_) => &TEXT,
        _ => &NOTHING,
    }
}
