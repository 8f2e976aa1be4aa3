//! Authorization checks in expressions: `authorizer.group('').resource('pods').check('get').allowed()`.

use crate::error::EvalError;
use crate::library::formats;
use crate::value::{AuthzStage, AuthzValue, CelValue};

impl<'a> AuthzValue<'a> {
    /// Calls a member function with one or two texts.
    fn describe(&self, function: &str, text: &str, second: &str) -> Result<CelValue<'a>, EvalError> {
        let mut next = self.clone();
        let is_blank = text.trim().is_empty();

        let field = match function {
            "path" if is_blank => return Err(EvalError::new("path must not be empty")),
            "resource" if is_blank => return Err(EvalError::new("resource must not be empty")),
            "path" => {
                next.stage = AuthzStage::Path;
                next.check.path.insert(String::new())
            }
            "group" => {
                next.stage = AuthzStage::Group;
                &mut next.check.group
            }
            "resource" => {
                next.stage = AuthzStage::Resource;
                &mut next.check.resource
            }
            "subresource" => &mut next.check.subresource,
            "namespace" => &mut next.check.namespace,
            "name" => &mut next.check.name,
            "fieldSelector" => &mut next.check.field_selector,
            "labelSelector" => &mut next.check.label_selector,
            "serviceAccount" => {
                if !formats::is_subdomain(second) {
                    return Err(EvalError::new("Invalid service account name"));
                }

                if !formats::is_label(text) {
                    return Err(EvalError::new("Invalid service account namespace"));
                }

                next.check.service_account = Some((text.to_owned(), second.to_owned()));
                return Ok(CelValue::access(next));
            }
            _ => return self.decide(text),
        };

        text.clone_into(field);
        Ok(CelValue::access(next))
    }

    fn decide(&self, verb: &str) -> Result<CelValue<'a>, EvalError> {
        let mut next = self.clone();
        verb.clone_into(&mut next.check.verb);
        next.stage = AuthzStage::Decision(self.authorizer.authorize(&next.check));
        Ok(CelValue::access(next))
    }

    fn read(&self, function: &str) -> Result<CelValue<'a>, EvalError> {
        let AuthzStage::Decision(decision) = &self.stage else {
            return Err(EvalError::NO_OVERLOAD);
        };

        Ok(match function {
            "allowed" => CelValue::Bool(decision.allowed),
            "errored" => CelValue::Bool(decision.error.is_some()),
            "reason" => CelValue::text(decision.reason.as_str()),
            _ => CelValue::text(decision.error.as_deref().unwrap_or_default()),
        })
    }
}

/// Calls a function of an authorizer, a check or a decision.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let Some(CelValue::Access(access)) = arguments.first() else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let text = |index: usize| arguments.get(index).and_then(CelValue::as_str);

    match text(1) {
        Some(first) => access.describe(function, first, text(2).unwrap_or_default()),
        None => access.read(function),
    }
}
