//! Objects that are generated from a schema: the bytes choose fields and values, so that changed bytes give another
//! object instead of a text that cannot be parsed.

use json_tree::json;
use schema::{ListKind, Schema, SchemaShape, Tree};

use crate::document::{FuzzedKind, cut};
use crate::mutate::SplitMix64;
use crate::objects::bytes;
use crate::{objects, patches};

/// The depth of all fields that do not contain themselves.
const DEPTH_MAX: usize = 12;

/// Valid and invalid values of fields. The list is short enough that values of enumerations are chosen often.
const TEXTS: [&str; 64] = [
    "a",
    "b",
    "c",
    "",
    "a-b",
    "A_B",
    "x y",
    "a.b/c",
    "a/b/c",
    "..",
    "/etc",
    "/",
    "a=b",
    "*",
    "100%",
    "25%",
    "1Gi",
    "500m",
    "-1",
    "0",
    "1e3",
    "2026-01-02T03:04:05Z",
    "2026-01-02T03:04:05.000006Z",
    "YQ==",
    "TCP",
    "UDP",
    "SCTP",
    "Always",
    "Never",
    "OnFailure",
    "IfNotPresent",
    "Exists",
    "DoesNotExist",
    "In",
    "NotIn",
    "Equal",
    "Gt",
    "NoSchedule",
    "NoExecute",
    "ClusterIP",
    "NodePort",
    "LoadBalancer",
    "ExternalName",
    "None",
    "Local",
    "Cluster",
    "IPv4",
    "IPv6",
    "SingleStack",
    "PreferDualStack",
    "10.96.0.1",
    "fd00::1",
    "127.0.0.1",
    "HTTP",
    "ClientIP",
    "RollingUpdate",
    "Recreate",
    "Pod",
    "v1",
    "User",
    "ClusterRole",
    "rbac.authorization.k8s.io",
    "kubernetes.io/service-account-token",
    "\u{fc}\u{0}\u{1f600}",
];

const KEYS: [&str; 10] = [
    "a",
    "b",
    "app",
    "example.com/x",
    "A",
    "",
    "kubernetes.io/os",
    "cpu",
    "memory",
    "example.com/gpu",
];

const NUMBERS: [i64; 16] = [
    0,
    1,
    2,
    3,
    30,
    80,
    443,
    8080,
    30_000,
    65_535,
    65_536,
    -1,
    i32::MAX as i64,
    i32::MIN as i64,
    i64::MAX,
    420,
];

/// Creates two objects of a kind and uses them as body, update and patches.
pub fn objects(data: &[u8]) {
    let (line, _) = cut(data, b"\n");
    let (kind, entropy) = FuzzedKind::of(data);
    let (first, second) = entropy.split_at(entropy.len() / 2);
    let old = object(kind, first);
    let new = object(kind, second);
    let alone = [line, b"\n", &bytes(&old)].concat();
    let both = [&alone[..], b"\n----\n", &bytes(&new)].concat();
    objects::body_json(&alone);
    objects::update(&both);

    for target in [patches::merge, patches::strategic, patches::apply] {
        target(&both);
    }
}

/// Generates a value for a schema. The same bytes give the same value.
pub(crate) fn value(schema: &Schema, entropy: &[u8]) -> Tree {
    Grower {
        entropy: entropy.iter(),
    }
    .tree(schema, 0)
}

/// A random key for a map.
pub(crate) fn key(numbers: &mut SplitMix64) -> &'static str {
    KEYS[numbers.below(KEYS.len())]
}

/// All texts that fields and keys may have.
pub fn texts() -> impl Iterator<Item = &'static str> {
    TEXTS.into_iter().chain(KEYS)
}

fn object(kind: FuzzedKind, entropy: &[u8]) -> Tree {
    let mut grower = Grower {
        entropy: entropy.iter(),
    };

    let mut tree = grower.tree(kind.schema, 0);
    let resource = kind.strategy.resource();
    tree["apiVersion"] = json!(resource.api_version());
    tree["kind"] = json!(resource.kind);

    if !tree["metadata"].is_object() {
        tree["metadata"] = json!({});
    }

    tree["metadata"]["name"] = json!("a");

    if resource.namespaced {
        tree["metadata"]["namespace"] = json!("ns");
    }

    tree
}

struct Grower<'a> {
    entropy: std::slice::Iter<'a, u8>,
}

impl Grower<'_> {
    /// A number below a bound. It is 0 when no bytes are left, which ends the generation.
    fn below(&mut self, bound: usize) -> usize {
        let next = usize::from(self.entropy.next().copied().unwrap_or_default());

        if bound > 256 {
            return (next << 8 | usize::from(self.entropy.next().copied().unwrap_or_default())) % bound;
        }

        next % bound.max(1)
    }

    fn text(&mut self) -> Tree {
        json!(TEXTS[self.below(TEXTS.len())])
    }

    fn number(&mut self) -> Tree {
        json!(NUMBERS[self.below(NUMBERS.len())])
    }

    fn tree(&mut self, schema: &Schema, depth: usize) -> Tree {
        if depth > DEPTH_MAX {
            return Tree::Null;
        }

        match &schema.shape {
            SchemaShape::Struct(inner) => self.structure(inner, depth),
            SchemaShape::Map(map) => {
                let entry = |grower: &mut Self| {
                    (
                        KEYS[grower.below(KEYS.len())].to_owned(),
                        grower.tree(&map.value, depth + 1),
                    )
                };

                Tree::Object((0..self.below(4)).map(|_| entry(self)).collect())
            }
            SchemaShape::List(list) => {
                let atomic_bonus = usize::from(list.kind == ListKind::Atomic);

                (0..self.below(4) + atomic_bonus)
                    .map(|_| self.tree(&list.item, depth + 1))
                    .collect()
            }
            SchemaShape::Boolean => json!(self.below(2) == 1),
            SchemaShape::Integer { .. } | SchemaShape::Number => self.number(),
            SchemaShape::Any | SchemaShape::Embedded => json!({ "kind": self.text(), "a": self.number() }),
            SchemaShape::IntOrString | SchemaShape::Quantity if self.below(2) == 0 => self.number(),
            SchemaShape::Either { object, other } => {
                let chosen = if self.below(2) == 0 { object } else { other };
                self.tree(chosen, depth + 1)
            }
            _ => self.text(),
        }
    }

    /// Nearly always includes the required fields, and a few of the others.
    fn structure(&mut self, inner: &schema::StructSchema, depth: usize) -> Tree {
        let mut object = schema::JsonObject::new();

        if self.entropy.len() == 0 {
            return Tree::Object(object);
        }

        for field in inner
            .fields
            .iter()
            .filter(|field| field.required || &*field.name == "spec")
        {
            if self.below(16) != 15 {
                object.insert(String::from(&*field.name), self.tree(&field.child, depth + 1));
            }
        }

        // A structure without fields has no others.
        let others = if inner.fields.is_empty() { 0 } else { self.below(5) };

        for _ in 0..others {
            let field = &inner.fields[self.below(inner.fields.len())];
            object.insert(String::from(&*field.name), self.tree(&field.child, depth + 1));
        }

        Tree::Object(object)
    }
}
