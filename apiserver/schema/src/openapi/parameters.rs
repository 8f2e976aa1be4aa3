//! The parameters of operations. Upstream's descriptions of them are in no library, so these are Kontiki's own. Upstream's
//! suite for kubectl searches the document for a few words in those of `labelSelector` and `watch`.

use json_tree::json;

use crate::Tree;

/// A parameter in the path or in the query. Documents list parameters in the order of this type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OperationParameter<'a> {
    pub(super) name: &'a str,
    pub(super) is_in_query: bool,
}

const STRING: &str = "string";
const BOOLEAN: &str = "boolean";
const INTEGER: &str = "integer";
const GATED: &str = "Has no effect, because its feature gate is off.";

/// The name, the type and the description of each parameter of a query.
const QUERY: [(&str, &str, &str); 36] = [
    (
        "allowWatchBookmarks",
        BOOLEAN,
        "Lets a watch send BOOKMARK events, which report its progress.",
    ),
    (
        "command",
        STRING,
        "The program to run, repeated for each of its arguments. No shell is used.",
    ),
    (
        "container",
        STRING,
        "The name of the container. It is optional if the pod has only one.",
    ),
    (
        "continue",
        STRING,
        "The value of metadata.continue in the previous page of the same list.",
    ),
    (
        "dryRun",
        STRING,
        "With the value All, the request is checked and nothing is stored.",
    ),
    (
        "fieldManager",
        STRING,
        "The name that managedFields records for the changes. An apply needs it.",
    ),
    (
        "fieldSelector",
        STRING,
        "Limits the list of returned objects to those with matching fields.",
    ),
    (
        "fieldValidation",
        STRING,
        "What unknown and repeated fields cause: Ignore, Warn (default) or Strict.",
    ),
    ("follow", BOOLEAN, "Keeps sending new lines of the log."),
    (
        "force",
        BOOLEAN,
        "Lets an apply take fields from other managers. Other patches must not set it.",
    ),
    (
        "gracePeriodSeconds",
        INTEGER,
        "The time that the object has to stop. With 0, it is deleted at once.",
    ),
    ("ignoreStoreReadErrorWithClusterBreakingPotential", BOOLEAN, GATED),
    (
        "insecureSkipTLSVerifyBackend",
        BOOLEAN,
        "Asks the server not to verify the certificate of the node.",
    ),
    (
        "labelSelector",
        STRING,
        "Limits the list of returned objects to those with matching labels.",
    ),
    (
        "limit",
        INTEGER,
        "The most objects in one page. If there are more, metadata.continue is set.",
    ),
    ("limitBytes", INTEGER, "The most bytes of the log to send."),
    (
        "orphanDependents",
        BOOLEAN,
        "Whether the dependents stay. Deprecated: use propagationPolicy.",
    ),
    ("path", STRING, "The path of the forwarded request."),
    ("ports", INTEGER, "The ports to forward. A WebSocket needs them."),
    ("pretty", STRING, "With the value true, the response is indented."),
    (
        "previous",
        BOOLEAN,
        "Sends the log of the container's run before the present one.",
    ),
    (
        "propagationPolicy",
        STRING,
        "What happens to the dependents: Orphan, Background or Foreground.",
    ),
    (
        "resourceVersion",
        STRING,
        "The version at which to read, or after which a watch starts.",
    ),
    (
        "resourceVersionMatch",
        STRING,
        "How resourceVersion is meant: Exact or NotOlderThan.",
    ),
    (
        "sendInitialEvents",
        BOOLEAN,
        "Starts a watch with the present objects, followed by a bookmark.",
    ),
    ("shardSelector", STRING, GATED),
    (
        "sinceSeconds",
        INTEGER,
        "Sends only the lines that are at most this old.",
    ),
    ("stderr", BOOLEAN, "Connects the standard error of the process."),
    ("stdin", BOOLEAN, "Connects the standard input of the process."),
    ("stdout", BOOLEAN, "Connects the standard output of the process."),
    ("stream", STRING, GATED),
    (
        "tailLines",
        INTEGER,
        "Sends only this many lines from the end of the log.",
    ),
    (
        "timeoutSeconds",
        INTEGER,
        "The time after which the server ends the request.",
    ),
    ("timestamps", BOOLEAN, "Starts each line with its time."),
    ("tty", BOOLEAN, "Whether the process has a terminal."),
    (
        "watch",
        BOOLEAN,
        "Watch for changes to the described resources instead of listing them.",
    ),
];

impl OperationParameter<'_> {
    pub(super) fn tree(self) -> Tree {
        let name = self.name;

        if self.is_in_query {
            let (_, ty, text) = QUERY
                .iter()
                .find(|(known, ..)| *known == name)
                .expect("a listed parameter");

            let schema = json!({"type": ty, "uniqueItems": true});
            return json!({"name": name, "in": "query", "description": text, "schema": schema});
        }

        let text = match name {
            "name" => "The name of the object.",
            "namespace" => "The name of the namespace.",
            _ => "The path of the forwarded request.",
        };

        let schema = json!({"type": STRING, "uniqueItems": true});
        json!({"name": name, "in": "path", "description": text, "required": true, "schema": schema})
    }
}
