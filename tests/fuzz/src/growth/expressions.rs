//! Expressions that double their type, their value or their syntax tree with each step.

use cel_k8s::{CelEnvironment, CelType, CelValue, Variables, limits};
use json_tree::json;

use super::{pick, size, within};
use crate::mutate::SplitMix64;

/// Steps on the variable `a` that make a larger value. `dyn` hides the growth from the type checker.
const STEPS: [&str; 16] = [
    ".map(a, {a: a})",
    ".map(a, [a, a])",
    ".map(a, dyn([a, a]))",
    ".map(a, dyn({'x': a, 'y': a}))",
    ".map(a, dyn(a) + dyn(a))",
    ".map(a, [optional.of(a), optional.of(a)])",
    ".map(a, dyn(Object{x: a, y: a}))",
    ".map(a, dyn(a).replace('', dyn(a)))",
    ".map(a, '%s'.format([dyn([a, a])]))",
    ".map(a, dyn(a).split('').join(dyn(a)))",
    ".map(a, lists.range(30).map(b, a))",
    ".map(a, dyn([a, a]).flatten(100))",
    ".map(a, lists.range(99).map(b, 'a'.matches('.{900}' + string(b))))",
    ".transformList(i, a, {'x': a, 'y': a}.transformMap(k, v, v))",
    ".first().optMap(a, [a]).value()",
    ".map(a, [[], [[]], a])",
];

/// Uses that read a whole value.
const ENDS: [&str; 6] = [
    "",
    ".map(a, a == a)",
    ".map(a, a in [a])",
    ".map(a, [a, a].distinct())",
    ".flatten(200)",
    ".map(a, [a].indexOf(a))",
];

/// Compiles and evaluates an expression, and converts its result to JSON as a mutating policy does.
pub(super) fn cel(numbers: &mut SplitMix64) {
    let source = expression(numbers, "object");
    let mut object = pick(numbers, &[json!("a"), json!([1]), json!([{"a": "b"}])]).clone();
    let bytes = *pick(numbers, &[0, 1]) * size(numbers);
    super::inflate::inflate(&mut object, super::inflate::Filling::Copies, bytes);
    println!("{bytes} bytes of {object:.20}: {source:.600}");

    within(source.len() + bytes, || {
        let environment = CelEnvironment::new()
            .with("object", CelType::Dyn)
            .with_mutations();

        let Ok(program) = environment.compile(&source) else {
            return;
        };

        let evaluation = program.evaluate(
            &Variables::new().with("object", CelValue::json(&object)),
            limits::EXPRESSION,
        );

        if let Ok(tree) = evaluation.result.and_then(|value| value.to_json()) {
            schema::decode::json(tree.to_string().as_bytes()).expect("the result can be decoded");
        }
    });
}

/// A list that starts with a variable or a literal, and grows by one or two kinds of steps.
pub(super) fn expression(numbers: &mut SplitMix64, variable: &str) -> String {
    let long = format!("'{}'", "x".repeat(size(numbers).min(50_000)));
    let first = *pick(numbers, &[variable, variable, "1", "'ab'", "[]", &long]);
    let steps = [*pick(numbers, &STEPS), *pick(numbers, &STEPS)];
    let kinds = 1 + numbers.below(2);
    let count_max = *pick(numbers, &[8, 24, 60]);

    let repeated: String = (0..=numbers.below(count_max))
        .map(|_| steps[numbers.below(kinds)])
        .collect();

    format!("[{first}]{repeated}{}", pick(numbers, &ENDS))
}
