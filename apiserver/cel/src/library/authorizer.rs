//! Authorization checks in expressions: `authorizer.group('').resource('pods').check('get').allowed()`.

use crate::error::Error;
use crate::library::formats;
use crate::value::{Access, Stage, Value};

impl<'a> Access<'a> {
    /// Calls a member function with one or two texts.
    fn describe(&self, function: &str, text: &str, second: &str) -> Result<Value<'a>, Error> {
        let mut next = self.clone();
        let is_blank = text.trim().is_empty();
        let field = match function {
            "path" if is_blank => return Err(Error::new("path must not be empty")),
            "resource" if is_blank => return Err(Error::new("resource must not be empty")),
            "path" => {
                next.stage = Stage::Path;
                next.check.path.insert(String::new())
            }
            "group" => {
                next.stage = Stage::Group;
                &mut next.check.group
            }
            "resource" => {
                next.stage = Stage::Resource;
                &mut next.check.resource
            }
            "subresource" => &mut next.check.subresource,
            "namespace" => &mut next.check.namespace,
            "name" => &mut next.check.name,
            "fieldSelector" => &mut next.check.field_selector,
            "labelSelector" => &mut next.check.label_selector,
            "serviceAccount" => {
                if !formats::is_subdomain(second) {
                    return Err(Error::new("Invalid service account name"));
                }
                if !formats::is_label(text) {
                    return Err(Error::new("Invalid service account namespace"));
                }
                next.check.service_account = Some((text.to_owned(), second.to_owned()));
                return Ok(Value::access(next));
            }
            _ => return self.decide(text),
        };
        text.clone_into(field);
        Ok(Value::access(next))
    }

    fn decide(&self, verb: &str) -> Result<Value<'a>, Error> {
        let mut next = self.clone();
        verb.clone_into(&mut next.check.verb);
        next.stage = Stage::Decision(self.authorizer.authorize(&next.check));
        Ok(Value::access(next))
    }

    fn read(&self, function: &str) -> Result<Value<'a>, Error> {
        let Stage::Decision(decision) = &self.stage else { return Err(Error::NO_OVERLOAD) };
        Ok(match function {
            "allowed" => Value::Bool(decision.allowed),
            "errored" => Value::Bool(decision.error.is_some()),
            "reason" => Value::text(decision.reason.as_str()),
            _ => Value::text(decision.error.as_deref().unwrap_or_default()),
        })
    }
}

/// Calls a function of an authorizer, a check or a decision.
pub(crate) fn call<'a>(function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let Some(Value::Access(access)) = arguments.first() else { return Err(Error::NO_OVERLOAD) };
    let text = |index: usize| arguments.get(index).and_then(Value::as_str);
    match text(1) {
        Some(first) => access.describe(function, first, text(2).unwrap_or_default()),
        None => access.read(function),
    }
}
