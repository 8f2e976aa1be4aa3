//! Type parameters and the types that they stand for.

use std::cell::Cell;
use std::collections::HashMap;

use crate::functions::Overload;
use crate::types::CelType;

/// Number of lists, maps and parameters that one operation on a type may visit. Types share their parts, so each call of `map` can
/// double one. The nesting of a single expression needs about half of this.
const PARTS_MAX: u32 = 1024;
/// The same for all operations of an expression.
const STEPS_MAX: u32 = 1_000_000;

/// The types that parameters stand for. Changes of a failed comparison are undone.
#[derive(Debug, Default)]
pub(super) struct Unifier {
    bound: HashMap<u32, CelType>,
    changes: Vec<(u32, Option<CelType>)>,
    next: u32,
    /// The parts that the present operation has visited, and those of all operations.
    parts: Cell<u32>,
    steps: Cell<u32>,
}

impl Unifier {
    /// Whether a type was too large. All results since then are meaningless.
    pub(super) fn is_exhausted(&self) -> bool {
        self.steps.get() > STEPS_MAX
    }

    /// The work so far.
    pub(super) fn steps(&self) -> usize {
        self.steps.get() as usize
    }

    /// Counts a type that an operation visits. Returns whether the operation may go on.
    fn visit(&self, of: &CelType) -> bool {
        let has_parts = matches!(of, CelType::Parameter(_)) || of.first_parameter().is_some();

        if has_parts && !self.is_exhausted() {
            self.parts.update(|parts| parts + 1);

            self.steps.update(|steps| {
                if self.parts.get() > PARTS_MAX {
                    STEPS_MAX + 1
                } else {
                    steps + 1
                }
            });
        }

        !self.is_exhausted()
    }

    /// Returns the type, or the type of errors if it is too large.
    pub(super) fn limited(&self, of: CelType) -> CelType {
        self.parts.set(0);

        // No type contains this parameter, so all parts are visited.
        if self.contains(&of, &CelType::Parameter(u32::MAX)) {
            CelType::Error
        } else {
            of
        }
    }

    /// Returns a type that is not known yet.
    pub(super) fn fresh(&mut self) -> CelType {
        self.next += 1;
        CelType::Parameter(self.next - 1)
    }

    /// Returns the parameters and the result of an overload, with new type parameters.
    pub(super) fn instantiate(&mut self, overload: &Overload) -> (Vec<CelType>, CelType) {
        let first = self.next;
        self.next += overload.generics;
        let parameters = overload.parameters.iter().map(|of| shifted(of, first)).collect();
        (parameters, shifted(&overload.result, first))
    }

    /// Whether a value of one type can be used as another. If so, the type parameters are bound accordingly.
    pub(super) fn is_assignable(&mut self, from: &CelType, to: &CelType) -> bool {
        self.are_assignable(std::slice::from_ref(from), std::slice::from_ref(to))
    }

    /// Like [`Self::is_assignable`], for lists of types.
    pub(super) fn are_assignable(&mut self, from: &[CelType], to: &[CelType]) -> bool {
        let before = self.changes.len();

        let fits = from.len() == to.len()
            && from.iter().zip(to).all(|(from, to)| {
                self.parts.set(0);
                self.assign(from, to)
            });

        if !fits {
            for (parameter, previous) in self.changes.drain(before..).rev() {
                match previous {
                    Some(previous) => self.bound.insert(parameter, previous),
                    None => self.bound.remove(&parameter),
                };
            }
        }

        fits
    }

    fn assign(&mut self, from: &CelType, to: &CelType) -> bool {
        if !self.visit(if matches!(to, CelType::Parameter(_)) {
            to
        } else {
            from
        }) {
            return false;
        }

        if let CelType::Parameter(parameter) = to {
            let (fits, is_bound) = self.bind(*parameter, to, from);

            if fits || is_bound {
                return fits;
            }
        }

        if let CelType::Parameter(parameter) = from {
            return self.bind(*parameter, from, to).0;
        }

        if from.is_any() || to.is_any() {
            return true;
        }

        match (from, to) {
            (CelType::Null, _) => to.is_nullable(),
            (_, CelType::Null) => from.is_nullable(),
            (CelType::List(from), CelType::List(to)) | (CelType::Optional(from), CelType::Optional(to)) => {
                self.assign(from, to)
            }
            (CelType::Map(from), CelType::Map(to)) => {
                self.assign(&from.0, &to.0) && self.assign(&from.1, &to.1)
            }
            (CelType::Type(_), CelType::Type(_)) => true,
            _ => from == to,
        }
    }

    /// Lets a parameter stand for a type, if that agrees with what it stands for already. Returns whether it does, and whether
    /// it had a type.
    fn bind(&mut self, parameter: u32, this: &CelType, of: &CelType) -> (bool, bool) {
        if this == of {
            return (true, true);
        }

        if let Some(bound) = self.bound.get(&parameter).cloned() {
            if *of == bound {
                return (true, true);
            }

            if !self.assign(of, &bound) {
                return (false, true);
            }

            let general = if is_general(of, &bound) { of } else { &bound };

            if !self.contains(general, this) {
                self.set(parameter, general.clone());
            }

            return (true, true);
        }

        if self.contains(of, this) {
            return (false, false);
        }

        self.set(parameter, of.clone());
        (true, false)
    }

    fn set(&mut self, parameter: u32, of: CelType) {
        let previous = self.bound.insert(parameter, of);
        self.changes.push((parameter, previous));
    }

    /// Whether a type contains a parameter, directly or through other parameters.
    fn contains(&self, within: &CelType, parameter: &CelType) -> bool {
        if within == parameter || !self.visit(within) {
            return true;
        }

        match within {
            CelType::Parameter(other) => self
                .bound
                .get(other)
                .is_some_and(|of| self.contains(of, parameter)),
            CelType::List(of) | CelType::Optional(of) | CelType::Type(Some(of)) => {
                self.contains(of, parameter)
            }
            CelType::Map(entry) => self.contains(&entry.0, parameter) || self.contains(&entry.1, parameter),
            _ => false,
        }
    }

    /// Replaces all parameters by the types they stand for. `finally` replaces the others by `dyn`.
    pub(super) fn resolve(&self, of: &CelType, finally: bool) -> CelType {
        self.parts.set(0);
        self.resolved(of, finally)
    }

    fn resolved(&self, of: &CelType, finally: bool) -> CelType {
        let inner = |of: &CelType| self.resolved(of, finally);

        match of {
            _ if !self.visit(of) => CelType::Error,
            CelType::Parameter(parameter) => match self.bound.get(parameter) {
                Some(bound) => inner(bound),
                None if finally => CelType::Dyn,
                None => of.clone(),
            },
            CelType::List(item) => CelType::list(inner(item)),
            CelType::Optional(value) => CelType::optional(inner(value)),
            CelType::Map(entry) => CelType::map(inner(&entry.0), inner(&entry.1)),
            CelType::Type(Some(of)) => CelType::of_type(inner(of)),
            _ => of.clone(),
        }
    }
}

fn shifted(of: &CelType, by: u32) -> CelType {
    match of {
        CelType::Parameter(number) => CelType::Parameter(number + by),
        CelType::List(item) => CelType::list(shifted(item, by)),
        CelType::Optional(value) => CelType::optional(shifted(value, by)),
        CelType::Map(entry) => CelType::map(shifted(&entry.0, by), shifted(&entry.1, by)),
        CelType::Type(Some(of)) => CelType::of_type(shifted(of, by)),
        _ => of.clone(),
    }
}

/// Whether the first of two compatible types is equal to the second or more general.
pub(super) fn is_general(first: &CelType, second: &CelType) -> bool {
    if matches!(first, CelType::Dyn | CelType::Parameter(_)) {
        return true;
    }

    match (first, second) {
        (_, CelType::Dyn | CelType::Parameter(_)) => false,
        (CelType::List(first), CelType::List(second))
        | (CelType::Optional(first), CelType::Optional(second)) => is_general(first, second),
        (CelType::Map(first), CelType::Map(second)) => {
            is_general(&first.0, &second.0) && is_general(&first.1, &second.1)
        }
        (CelType::Type(_), CelType::Type(_)) => true,
        _ => first == second,
    }
}
