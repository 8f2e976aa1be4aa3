//! Which Ingresses Kontiki serves, by their classes.

use controller_runtime::ObjectKey;
use netproxy::views::UntypedObject;

use crate::control::context::{PlanContext, PlanInputKind};
use crate::control::plan::{CLASS, CONTROLLER, PlanProblem};

/// The class of k3s, which Kontiki serves on request.
pub const TRAEFIK: &str = "traefik";

pub fn class_of(ingress: &UntypedObject) -> Option<&str> {
    let annotated = ingress
        .metadata
        .annotations
        .get("kubernetes.io/ingress.class")
        .map(String::as_str);

    ingress.spec["ingressClassName"].as_str().or(annotated)
}

pub fn is_ours(context: &PlanContext<'_>, ingress: &UntypedObject) -> bool {
    disowned(context, ingress).is_none()
}

pub fn disowned(context: &PlanContext<'_>, ingress: &UntypedObject) -> Option<String> {
    let classes = match class_of(ingress) {
        Some(name) => context
            .get(PlanInputKind::IngressClass, &ObjectKey::new("", name))
            .into_iter()
            .collect::<Vec<_>>(),
        None => context.all(PlanInputKind::IngressClass),
    };

    foreign_because(ingress, classes.iter().map(|class| &***class))
}

/// Why Kontiki leaves an Ingress to other controllers. One without a class is ours while the cluster has no other controller.
pub fn foreign_because<'a>(
    ingress: &UntypedObject,
    mut classes: impl Iterator<Item = &'a UntypedObject>,
) -> Option<String> {
    let is_foreign = |class: &&UntypedObject| class.spec["controller"] != CONTROLLER;

    let Some(name) = class_of(ingress) else {
        let other = classes
            .filter(is_foreign)
            .map(|class| &class.metadata.name)
            .min()?;

        return Some(format!(
            "it has no class, and the IngressClass {other} belongs to another controller"
        ));
    };

    match classes.find(|class| class.metadata.name == name) {
        None => Some(format!("its IngressClass {name:.253} does not exist")),
        Some(class) => {
            is_foreign(&class).then(|| format!("its IngressClass {name} belongs to another controller"))
        }
    }
}

/// The warning for an Ingress whose class does not exist.
pub fn missing_class(context: &PlanContext<'_>, ingress: &UntypedObject) -> Option<PlanProblem> {
    let name = class_of(ingress).filter(|name| {
        context
            .get(PlanInputKind::IngressClass, &ObjectKey::new("", *name))
            .is_none()
    })?;

    let fix = match name {
        TRAEFIK => "run `kontiki config set k3s-classes=true`",
        "nginx" => "create this class with the controller kontiki.local/ingress",
        _ => "install its controller",
    };

    let why = format!(
        "the IngressClass {name:.253} does not exist, so this Ingress may not be served; use the class {CLASS}, or {fix}"
    );

    Some(("IngressClassNotFound", why))
}
