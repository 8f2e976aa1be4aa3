//! CEL (Common Expression Language) with the types, functions, costs and error texts of kube-apiserver 1.36.
//!
//! Create a [`CelEnvironment`] for each use of expressions, compile each expression once, keep the [`Program`],
//! and evaluate it with a cost limit. Values borrow from the JSON objects. The crate has no effects: it reads no files, no clock
//! and no network. The caller provides the answers of the authorizer ([`CelAuthorizer`]) and values that are expensive to
//! calculate ([`ComputedFields`]).
//!
//! ```
//! use std::sync::Arc;
//!
//! use cel_k8s::{CelEnvironment, CelValue, DeclType, Variables, limits};
//! use json_tree::json;
//!
//! // A rule of a custom resource.
//! let schema = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
//! let is_resource = true;
//! let schema = Arc::new(DeclType::from_openapi(&schema, is_resource).unwrap());
//! let optional_old_self = false;
//! let environment = CelEnvironment::for_rules(schema.clone(), optional_old_self);
//! let program = environment.compile("self.replicas <= 5").unwrap();
//! assert!(program.cost_max() <= limits::RULE_ESTIMATE);
//!
//! let object = json!({"replicas": 7});
//! let variables = Variables::new().with("self", CelValue::typed(&object, &schema).unwrap());
//! let evaluation = program.evaluate(&variables, limits::EXPRESSION);
//! assert!(matches!(evaluation.result, Ok(CelValue::Bool(false))));
//! assert_eq!(evaluation.cost, 3);
//!
//! // Errors are upstream's.
//! let error = environment.compile("self.size").unwrap_err();
//! assert!(error.to_string().starts_with("compilation failed: ERROR: <input>:1:5: undefined field 'size'"));
//!
//! // A match condition: objects have no schema.
//! let program = CelEnvironment::for_admission().compile("object.metadata.name != 'x'").unwrap();
//! let object = json!({"metadata": {"name": "web"}});
//! let evaluation = program.evaluate(&Variables::new().with("object", CelValue::json(&object)), limits::EXPRESSION);
//! assert!(matches!(evaluation.result, Ok(CelValue::Bool(true))));
//! ```
//!
//! Compilation passes through `lexer`, `parser` with `macros`, `checker`, `estimate` for the highest cost, and `plan`. `eval`
//! runs the result, and calls the functions in `library`. Start to read at `environment` and `program`.
//!
//! Upstream: `k8s.io/apiserver/pkg/cel`, `github.com/google/cel-go/cel`.

mod admission;
mod ast;
mod checker;
mod cost;
pub mod device;
mod environment;
mod error;
mod estimate;
mod eval;
mod functions;
mod issues;
mod lexer;
mod library;
pub mod limits;
mod literal;
mod macros;
mod memory;
mod messages;
mod parser;
mod pattern;
mod plan;
mod program;
mod reading;
mod release;
mod types;
mod validator;
mod value;

pub use environment::CelEnvironment;
pub use error::EvalError;
pub use program::{CompileError, EvalOutcome, Program, Variables};
pub use release::CelRelease;
pub use types::CelType;
pub use types::schema::{DeclType, ListSemantics, ObjectDecl, escape};
pub use value::{
    AuthzCheck, AuthzDecision, AuthzValue, CelAuthorizer, CelMapKey, CelValue, ComputedFields, ListValue,
    MapValue, NamedFormat, Semver, StringValue, StructValue, TimestampValue, UrlValue,
};
