//! Converts values to JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use json_tree::Value as Tree;
use values::budget::{GROWTH, TreeBudget};

use super::{CelValue, MapValue, duration_text};
use crate::error::EvalError;

impl CelValue<'_> {
    /// Converts the value to JSON as upstream does: timestamps, durations and bytes become texts. Fails if the result exceeds
    /// [`GROWTH`].
    pub fn to_json(&self) -> Result<Tree, EvalError> {
        self.to_json_within(&mut TreeBudget::new(GROWTH))
    }

    /// Like [`Self::to_json`], for several values that have one budget.
    pub fn to_json_within(&self, budget: &mut TreeBudget) -> Result<Tree, EvalError> {
        to_json(self, 0, budget)
    }
}

/// Converts a value to JSON within a budget. `level` is the number of lists and maps around it.
fn to_json(value: &CelValue<'_>, level: usize, budget: &mut TreeBudget) -> Result<Tree, EvalError> {
    let scalar: Tree = match value {
        CelValue::Null => Tree::Null,
        CelValue::Bool(value) => (*value).into(),
        CelValue::Int(value) => (*value).into(),
        CelValue::Uint(value) => (*value).into(),
        CelValue::Double(value) => (*value).into(),
        CelValue::String(text) => (**text).into(),
        CelValue::Bytes(bytes) => STANDARD.encode(bytes).into(),
        CelValue::Timestamp(time) => time.to_string().into(),
        CelValue::Duration(nanoseconds) => duration_text(*nanoseconds).into(),
        CelValue::Quantity(_)
        | CelValue::Ip(_)
        | CelValue::Cidr(_)
        | CelValue::Url(_)
        | CelValue::Semver(_) => value.to_string().into(),
        CelValue::List(list) => {
            budget.container(level)?;

            return list
                .iter()
                .map(|item| to_json(&item?, level + 1, budget))
                .collect();
        }
        CelValue::Map(MapValue::Json(fields) | MapValue::Object(fields, _) | MapValue::Typed(fields, _)) => {
            budget.members(fields, level)?;
            return Ok(Tree::Object((*fields).clone()));
        }
        CelValue::Map(map) => return object(map.entries(), level, budget),
        CelValue::Struct(of) => {
            let fields = of
                .fields
                .iter()
                .map(|(name, value)| (CelValue::text(name.clone()), Ok(value.clone())));

            return object(fields, level, budget);
        }
        CelValue::Optional(Some(value)) => return to_json(value, level, budget),
        CelValue::Optional(None) | CelValue::Type(_) | CelValue::Format(_) | CelValue::Access(_) => {
            return Err(EvalError::new(format!(
                "a value of type {} has no JSON form",
                value.type_name()
            )));
        }
    };

    budget.tree(&scalar, level)?;
    Ok(scalar)
}

fn object<'a>(
    entries: impl Iterator<Item = (CelValue<'a>, Result<CelValue<'a>, EvalError>)>,
    level: usize,
    budget: &mut TreeBudget,
) -> Result<Tree, EvalError> {
    budget.container(level)?;
    let mut fields = json_tree::Map::new();

    for (key, value) in entries {
        let CelValue::String(key) = &key else {
            return Err(EvalError::new(format!(
                "map key {key} is of type {}, not string",
                key.type_name()
            )));
        };

        budget.key(key, fields.len())?;
        fields.insert(key.to_string(), to_json(&value?, level + 1, budget)?);
    }

    Ok(Tree::Object(fields))
}
