//! Seeded random objects, changes, patches and damaged managers. Names and values come from small pools, so that writes meet.

use json_tree::json;
use schema::{JsonObject, ListKind, Schema, SchemaShape, Tree};

/// Fields that most objects have. Each seed adds a few others.
const USUAL: &str = "metadata spec status template labels finalizers ownerReferences uid name containers env ports port \
    containerPort protocol resources limits securityContext capabilities add args conditions type replicas selector data versions \
    schema openAPIV3Schema properties items additionalProperties volumes strategy";

const TEXTS: [&str; 12] = [
    "a", "b", "c", "a", "b", "ab", "a b", "", "a\"", "a\\", "<é>", "\n",
];

const DEPTH_MAX: usize = 7;

pub struct Random {
    seed: u64,
    state: u64,
    /// One of this many values has the wrong type, or none if it is 0.
    pub wrong: usize,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            state: seed,
            wrong: 0,
        }
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) as usize % end
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        count > 0 && self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    pub fn value(&mut self, schema: &Schema, depth: usize) -> Tree {
        if depth > 0 && (depth > DEPTH_MAX || self.one_in(25)) {
            return Tree::Null;
        }

        if depth > 1 && self.one_in(self.wrong) {
            return self.any(2);
        }

        match &schema.shape {
            SchemaShape::Any | SchemaShape::Embedded => self.any(2),
            SchemaShape::String => self.pick(&TEXTS).into(),
            SchemaShape::Bytes => self.pick(&["YQ==", "Yg=="]).into(),
            SchemaShape::Boolean => self.one_in(2).into(),
            SchemaShape::Integer { .. } | SchemaShape::IntOrString => {
                self.pick(&[0, 1, 1, 80, 80, 443, -1]).into()
            }
            SchemaShape::Number => self.pick(&[json!(1), json!(2.0), json!(0.5)]),
            SchemaShape::Quantity => self.pick(&["1", "100m"]).into(),
            SchemaShape::Time => self
                .pick(&["2025-01-01T00:00:00Z", "2025-01-02T00:00:00Z"])
                .into(),
            SchemaShape::MicroTime => "2025-01-01T00:00:00.000001Z".into(),
            SchemaShape::Struct(_) if depth > 1 && self.one_in(8) => json!({}),
            SchemaShape::Struct(inner) => {
                let mut object = JsonObject::new();

                for field in &inner.fields {
                    if (schema.go == "interface {}" || depth == 0 || self.is_usual(&field.name))
                        && &*field.name != "managedFields"
                        && !self.one_in(if depth == 0 { 8 } else { 3 })
                    {
                        object.insert(field.name.to_string(), self.value(&field.child, depth + 1));
                    }
                }

                if inner.preserve_unknown && self.one_in(2) {
                    object.insert("free".to_owned(), self.any(2));
                }

                Tree::Object(object)
            }
            SchemaShape::Map(map) => self.map(|random| random.value(&map.value, depth + 1)),
            SchemaShape::List(list) => (0..self.below(4))
                .map(|_| self.value(&list.item, depth + 1))
                .collect(),
            SchemaShape::Either { object, other } => {
                let form = self.pick(&[object, object, other]);
                self.value(form, depth + 1)
            }
        }
    }

    fn is_usual(&self, name: &str) -> bool {
        let hash = name.bytes().fold(self.seed, |hash, byte| {
            hash.wrapping_mul(31).wrapping_add(byte.into())
        });

        hash % 23 == 0 || USUAL.split(' ').any(|usual| usual == name)
    }

    fn map(&mut self, mut value: impl FnMut(&mut Self) -> Tree) -> Tree {
        Tree::Object(
            (0..self.below(3))
                .map(|_| (self.pick(&TEXTS).to_owned(), value(self)))
                .collect(),
        )
    }

    fn any(&mut self, levels: usize) -> Tree {
        match self.below(if levels == 0 { 3 } else { 6 }) {
            0 => self.pick(&TEXTS).into(),
            1 => self.below(3).into(),
            2 => self.pick(&[Tree::Null, true.into()]),
            3 => (0..self.below(3)).map(|_| self.any(levels - 1)).collect(),
            _ => self.map(|random| random.any(levels - 1)),
        }
    }

    /// Changes one place of a tree. The rest remains shared with its clones.
    pub fn change(&mut self, schema: &Schema, tree: &mut Tree, depth: usize) {
        let descends = depth == 0 || !self.one_in(6);

        match (&schema.shape, &mut *tree) {
            (SchemaShape::Struct(_) | SchemaShape::Map(_), Tree::Object(object))
                if descends && !object.is_empty() =>
            {
                let key = object
                    .keys()
                    .nth(self.below(object.len()))
                    .expect("a member")
                    .clone();

                match schema
                    .at(&[&key])
                    .filter(|_| key != "managedFields" && !self.one_in(8))
                {
                    Some(child) => self.change(child, object.get_mut(&key).expect("found above"), depth + 1),
                    None => drop(object.remove(&key)),
                }
            }
            (SchemaShape::List(list), Tree::Array(items)) if descends && !items.is_empty() => {
                let at = self.below(items.len());

                match self.below(7) {
                    0 => drop(items.remove(at)),
                    1 => items.insert(at, self.value(&list.item, depth + 1)),
                    2 => items.rotate_left(at),
                    _ => self.change(&list.item, &mut items[at], depth + 1),
                }
            }
            _ => *tree = self.value(schema, depth),
        }
    }

    /// Adds the directives of a strategic merge patch, not all of which are valid.
    pub fn direct(&mut self, patch: &mut Tree) {
        match patch {
            Tree::Array(items) => items.iter_mut().for_each(|item| self.direct(item)),
            Tree::Object(object) => {
                for (key, value) in object.clone() {
                    let directive = self.pick(&[
                        "$setElementOrder/",
                        "$setElementOrder/",
                        "$deleteFromPrimitiveList/",
                    ]);

                    if value.is_array() && self.one_in(4) {
                        object.insert(format!("{directive}{key}"), value);

                        if self.one_in(3) {
                            object.remove(&key);
                        }
                    }
                }

                object.values_mut().for_each(|value| self.direct(value));

                match self.below(90) {
                    0..3 => object.insert(
                        "$patch".to_owned(),
                        self.pick(&["delete", "replace", "delete", "odd"]).into(),
                    ),
                    3 => object.insert(
                        "$retainKeys".to_owned(),
                        object.keys().map(String::as_str).collect(),
                    ),
                    _ => None,
                };
            }
            _ => {}
        }
    }

    /// Changes `managedFields` as a client or a webhook could.
    pub fn damage(&mut self, managers: &mut Tree) {
        let Some(entries) = managers.as_array_mut().filter(|entries| !entries.is_empty()) else {
            return;
        };

        let at = self.below(entries.len());
        let entry = &mut entries[at];

        match self.below(16) {
            0 => entry["apiVersion"] = self.pick(&["gone/v1", "example.com/v2", ""]).into(),
            1 => entry[self.pick(&["subresource", "manager", "time"])] = self.pick(&[json!(""), Tree::Null]),
            2 => entry["fieldsV1"] = self.pick(&[json!({}), Tree::Null, json!({".": {}})]),
            3 => entries.reverse(),
            4 => entries.push(entries[at].clone()),
            5 => *entries = self.pick(&[vec![], vec![json!({})]]),
            6 | 7 => {
                let copies: Vec<Tree> = (0..12).map(|_| entry.clone()).collect();

                for (number, mut copy) in copies.into_iter().enumerate() {
                    copy["manager"] = self
                        .pick(&[
                            "ancient-changes".to_owned(),
                            format!("m{number}"),
                            format!("n{number}"),
                        ])
                        .into();

                    entries.push(copy);
                }
            }
            _ => self.misspell(&mut entry["fieldsV1"]),
        }
    }

    fn misspell(&mut self, fields: &mut Tree) {
        let Tree::Object(object) = fields else { return };

        for (key, below) in object.clone() {
            if key.starts_with("k:{") && self.one_in(3) {
                object.insert(key.replacen('{', "{ ", 1), below);

                if self.one_in(2) {
                    object.remove(&key);
                }
            }
        }

        object.values_mut().for_each(|below| self.misspell(below));

        let odd = [
            ".",
            "q:x",
            "i:03",
            "v: 1",
            "v:1.0",
            "v:\"<\"",
            "k:{\"b\":1,\"a\":2}",
            "k:{}",
            "f:managedFields",
            "f:",
        ];

        match self.below(150) {
            0..12 => object.insert(
                self.pick(&odd).to_owned(),
                self.pick(&[json!({}), json!({"f:a": {}}), json!(1)]),
            ),
            12 => object.insert(self.pick(&["wrong", "v:01", "k:{\"a\":1"]).to_owned(), json!({})),
            _ => None,
        };
    }
}

/// Removes the items of lists that are null, lack a key or repeat one, because most requests with them are refused.
pub fn tidy(schema: &Schema, tree: &mut Tree) {
    match (&schema.shape, tree) {
        (SchemaShape::List(list), Tree::Array(items)) => {
            let mut seen = Vec::new();

            items.retain(|item| {
                let identity = match &list.kind {
                    ListKind::Map(keys) => keys
                        .iter()
                        .map(|key| &item[&**key])
                        .min_by_key(|key| !key.is_null()),
                    _ => Some(item),
                };

                let is_new = identity.is_some_and(|identity| !identity.is_null() && !seen.contains(identity));
                seen.extend(identity.cloned());
                is_new
            });

            items.iter_mut().for_each(|item| tidy(&list.item, item));
        }
        (_, Tree::Object(object)) => {
            for (key, value) in object {
                schema.at(&[key]).into_iter().for_each(|child| tidy(child, value));
            }
        }
        _ => {}
    }
}
