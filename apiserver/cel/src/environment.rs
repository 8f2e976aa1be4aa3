//! The variables that an expression can use.
//!
//! Upstream: `k8s.io/apiserver/pkg/cel/environment`.

use std::sync::Arc;

use crate::types::CelType;
use crate::types::schema::DeclType;

/// The variable that contains the variables of an admission policy.
const VARIABLES: &str = "variables";
/// The authorizer, and the first part of the name of the check that belongs to the request.
const AUTHORIZER: &str = "authorizer";

/// The declared variables and functions. Create it once for all expressions with the same variables.
#[derive(Debug, Clone, Default)]
pub struct CelEnvironment {
    variables: Vec<(String, CelType)>,
    mutation: bool,
    /// Whether the macro `cel.bind` exists.
    pub(crate) bindings: bool,
    /// Describes the sizes of `self` and `oldSelf` for the cost estimation.
    sizes: Option<Arc<DeclType>>,
}

impl CelEnvironment {
    /// An environment without variables.
    pub fn new() -> Self {
        Self::default()
    }

    /// The environment of `x-kubernetes-validations`: `self` and `oldSelf`. With `optional_old_self`, `oldSelf` is an optional
    /// value, and rules that use it also run when there is no old object.
    pub fn for_rules(schema: Arc<DeclType>, optional_old_self: bool) -> Self {
        let of = schema.of.clone();

        let old = if optional_old_self {
            CelType::optional(of.clone())
        } else {
            of.clone()
        };

        let environment = Self::new().with("self", of).with("oldSelf", old);

        Self {
            sizes: Some(schema),
            ..environment
        }
    }

    /// The environment of admission policies and of the match conditions of webhooks: `object`, `oldObject`, `request`,
    /// `namespaceObject`, `authorizer` and `authorizer.requestResource`. Add `params` with [`Self::with`] and `variables` with
    /// [`Self::composed`] where they exist.
    pub fn for_admission() -> Self {
        let [request, namespace] = crate::admission::types().clone();

        Self::new()
            .with("object", CelType::Dyn)
            .with("oldObject", CelType::Dyn)
            .with("request", request)
            .with("namespaceObject", namespace)
            .with(
                "authorizer",
                CelType::Named("kubernetes.authorization.Authorizer"),
            )
            .with(
                "authorizer.requestResource",
                CelType::Named("kubernetes.authorization.ResourceCheck"),
            )
    }

    /// An environment with the macro `cel.bind`, for one variable whose sizes the schema describes.
    pub(crate) fn with_bindings(sizes: Option<DeclType>) -> Self {
        Self {
            bindings: true,
            sizes: sizes.map(Arc::new),
            ..Self::default()
        }
    }

    /// Declares a variable, or gives a declared one another type. Its name can contain dots.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, of: CelType) -> Self {
        let name = name.into();

        match self.position(&name) {
            Some(position) => self.variables[position].1 = of,
            None => self.variables.push((name, of)),
        }

        self
    }

    /// The same environment without the authorizer, for the message expressions of admission policies.
    #[must_use]
    pub fn without_authorizer(mut self) -> Self {
        self.variables.retain(|(name, _)| !name.starts_with(AUTHORIZER));
        self
    }

    /// Declares `variables`, the object that contains the variables of an admission policy.
    #[must_use]
    pub fn composed(self) -> Self {
        self.with(VARIABLES, CelType::object("kubernetes.variables", []))
    }

    /// Adds a field to `variables`, after [`Self::composed`]. Without a type, which an expression that does not compile lacks,
    /// the field can have any.
    pub fn compose(&mut self, name: &str, of: Option<&CelType>) {
        let of = of.map_or(CelType::Dyn, CelType::composed);

        if let Some(position) = self.position(VARIABLES)
            && let CelType::Object(fields) = &mut self.variables[position].1
        {
            Arc::make_mut(fields).declare(name, of);
        }
    }

    /// Adds the types and functions of mutating policies: `Object`, `JSONPatch` and `jsonpatch.escapeKey`.
    #[must_use]
    pub fn with_mutations(mut self) -> Self {
        self.mutation = true;
        self
    }

    pub(crate) fn is_mutation(&self) -> bool {
        self.mutation
    }

    pub(crate) fn sizes(&self) -> Option<&DeclType> {
        self.sizes.as_deref()
    }

    /// The index of a variable in the order of declaration.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.variables.iter().position(|(known, _)| known == name)
    }

    /// Finds the type of a variable, or the type of the name of a type.
    pub(crate) fn find(&self, name: &str) -> Option<CelType> {
        if let Some(position) = self.position(name) {
            return Some(self.variables[position].1.clone());
        }

        self.find_type(name).map(CelType::of_type)
    }

    /// Finds a type by its name.
    pub(crate) fn find_type(&self, name: &str) -> Option<CelType> {
        Some(match name {
            "bool" => CelType::Bool,
            "bytes" => CelType::Bytes,
            "double" => CelType::Double,
            "int" => CelType::Int,
            "uint" => CelType::Uint,
            "string" => CelType::String,
            "null_type" => CelType::Null,
            "google.protobuf.Timestamp" => CelType::Timestamp,
            "google.protobuf.Duration" => CelType::Duration,
            "list" => CelType::list(CelType::Dyn),
            "map" => CelType::map(CelType::Dyn, CelType::Dyn),
            "optional_type" => CelType::optional(CelType::Dyn),
            "type" => CelType::Type(None),
            "net.IP" => CelType::Named("net.IP"),
            "net.CIDR" => CelType::Named("net.CIDR"),
            "JSONPatch" | "Object" if self.mutation => CelType::Open(name.into()),
            _ if self.mutation && name.starts_with("Object.") => CelType::Open(name.into()),
            _ => return None,
        })
    }
}
