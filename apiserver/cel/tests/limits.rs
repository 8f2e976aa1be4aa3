//! Expressions that are deeply nested, expensive or large end with an error. They never use up the stack or the memory.

use std::sync::Arc;

use cel_k8s::{
    CelEnvironment, CelType, CelValue, CompileError, ComputedFields, DeclType, EvalError, MapValue, Program,
    Variables, limits,
};
use json_tree::json;

/// Threads of the server have a stack of this size.
const STACK: usize = 2 << 20;

fn on_small_stack(run: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new()
        .stack_size(STACK)
        .spawn(run)
        .expect("a thread");

    thread.join().expect("no stack overflow");
}

fn compile(source: &str) -> Result<Program, CompileError> {
    CelEnvironment::new().with("any", CelType::Dyn).compile(source)
}

fn repeated(before: &str, inner: &str, after: &str, count: usize) -> String {
    [&before.repeat(count), inner, &after.repeat(count)].concat()
}

#[test]
fn nested_expressions_fit_on_the_stack() {
    on_small_stack(|| {
        let object = json!({"a": [1]});

        for (before, inner, after) in [
            ("(", "any", ")"),
            ("[", "any", "]"),
            ("{'a': ", "any", "}"),
            ("!(", "true", ")"),
            ("size([", "any", "])"),
            ("any.a.map(x, ", "any", ")"),
            ("any.a.all(x, ", "true", ")"),
            ("any.?a.optMap(x, ", "x", ")"),
            ("any.a.sortBy(x, ", "1", ").size()"),
            ("true ? 1 : ", "1", ""),
            ("any.a[", "0", "]"),
            ("1 + ", "1", ""),
            ("(1 + [", "1", "][0])"),
            ("", "any", ".a"),
            ("", "any", ".map(x, x)"),
            ("", "any", "[0]"),
            ("'%s'.format([", "1", "])"),
        ] {
            for count in [100, 124, 248, 400, 5000] {
                let Ok(program) = compile(&repeated(before, inner, after, count)) else {
                    continue;
                };

                assert!(count < 400, "{before} {count}");
                let variables = Variables::new().with("any", CelValue::json(&object));
                assert!(program.evaluate(&variables, limits::EXPRESSION).cost <= limits::EXPRESSION + 1);
            }
        }
    });
}

#[test]
fn refuses_what_upstream_refuses() {
    for (source, expected) in [
        (
            repeated("(", "1", ")", 250),
            "expression recursion limit exceeded: 250",
        ),
        (repeated("1 + ", "1", "", 251), "max recursion depth exceeded"),
        (
            "1".repeat(100_001),
            "expression code point size exceeds limit: size: 100001, limit 100000",
        ),
    ] {
        let expected = format!("compilation failed: ERROR: <input>:-1:0: {expected}");
        assert_eq!(compile(&source).unwrap_err().to_string(), expected);
    }
}

#[test]
fn macros_cannot_multiply_an_expression() {
    let error = compile(&repeated("", "any", ".optMap(x, x)", 60)).unwrap_err();

    assert!(
        error
            .to_string()
            .ends_with("the expression has more than 200000 parts"),
        "{error}"
    );
}

#[test]
fn expensive_evaluations_end() {
    for source in [
        "lists.range(9223372036854775807)",
        "lists.range(2000).map(x, lists.range(2000).map(y, x * y))",
        "[0, 1].map(a, lists.range(100000)).map(a, a.distinct())",
        "lists.range(400).map(x, any).join(any)",
        "any.replace('', any)",
        &format!("'{}'.format([{}])", "%s".repeat(400), "any,".repeat(400)),
        &repeated("", "[lists.range(1000)]", ".map(a, a + a)", 15),
    ] {
        let text = json!("x".repeat(100_000));
        let variables = Variables::new().with("any", CelValue::json(&text));
        let program = compile(source).unwrap();
        let evaluation = program.evaluate(&variables, limits::EXPRESSION);
        let error = evaluation.result.expect_err(source).to_string();
        assert!(error.starts_with("operation cancelled: "), "{source}: {error}");
    }
}

#[test]
fn loops_do_not_copy_their_result() {
    // With a copy in every step, this would take minutes.
    for source in [
        "lists.range(60000).map(x, x).size()",
        "lists.range(60000).transformMap(i, v, v).size()",
    ] {
        let program = compile(source).unwrap();
        let result = program.evaluate(&Variables::new(), limits::EXPRESSION).result;

        assert!(
            matches!(result, Ok(CelValue::Int(60_000))),
            "{source}: {result:?}"
        );
    }
}

#[test]
fn variables_of_a_policy_are_calculated_when_they_are_used() {
    struct Composed;

    impl ComputedFields for Composed {
        fn get(&self, name: &str) -> Option<Result<CelValue<'_>, EvalError>> {
            match name {
                "count" => Some(Ok(CelValue::Int(3))),
                _ => Some(Err(EvalError::new("failed"))),
            }
        }
    }

    let of = CelType::object(
        "variables",
        [
            ("count".to_owned(), CelType::Int),
            ("broken".to_owned(), CelType::Bool),
        ],
    );

    let environment = CelEnvironment::for_admission().with("variables", of);

    let run = |source: &str| {
        let variables = Variables::new().with("variables", CelValue::Map(MapValue::Computed(&Composed)));

        let result = environment
            .compile(source)
            .unwrap()
            .evaluate(&variables, limits::EXPRESSION)
            .result;

        result
            .map(|value| value.to_string())
            .map_err(|error| error.to_string())
    };

    assert_eq!(
        run("variables.count > 2 || variables.broken"),
        Ok("true".to_owned())
    );

    assert_eq!(run("variables.broken"), Err("failed".to_owned()));
    assert!(environment.compile("variables.other").is_err());
}

#[test]
fn programs_are_shared_between_threads() {
    let schema = json!({"type": "object", "properties": {"n": {"type": "integer"}}});
    let schema = Arc::new(DeclType::from_openapi(&schema, true).unwrap());

    let program = CelEnvironment::for_rules(schema.clone(), false)
        .compile("self.n > 1")
        .unwrap();

    std::thread::scope(|scope| {
        for number in 0..4 {
            let program = &program;
            let schema = &schema;

            scope.spawn(move || {
                let object = json!({"n": number});
                let variables = Variables::new().with("self", CelValue::typed(&object, schema).unwrap());
                let result = program.evaluate(&variables, limits::EXPRESSION).result;
                assert!(matches!(result, Ok(CelValue::Bool(found)) if found == (number > 1)));
            });
        }
    });
}

/// In upstream's units, each of these steps has a constant cost.
#[test]
fn reading_a_large_value_again_and_again_has_a_cost() {
    let keys: json_tree::Map = (0..5_000).map(|key| (key.to_string(), json!(1))).collect();
    let object = json!({"list": vec![json!([]); 5_000], "map": keys, "text": "a".repeat(1 << 20)});
    let variables = Variables::new().with("any", CelValue::json(&object));

    for step in [
        "[any.list] == [any.list]",
        "[any.text] == [any.text]",
        "any.list in [any.list]",
        "[any.list, any.list].distinct().size() == 1",
        "[any.list].indexOf(any.list) == 0",
        "[any.list].flatten(2) == []",
        "sets.contains([any.map], [any.map])",
        "any.map.exists(key, true)",
        "size(any.text) > 0",
    ] {
        let run = |times: usize| {
            let program = compile(&format!("lists.range({times}).all(i, {step})")).expect(step);
            program.evaluate(&variables, 10_000)
        };

        assert!(matches!(run(2).result, Ok(CelValue::Bool(true))), "{step}");
        let often = run(100);

        assert!(
            often.result.is_err_and(|error| error.is_cost_exceeded()) && often.cost > 10_000,
            "{step}"
        );
    }
}

/// In upstream's units, each of these expressions costs less than its limit.
#[test]
fn work_that_upstream_does_not_count_has_a_cost() {
    let object = json!({"text": "a".repeat(5_000), "patterns": ["a{999}".repeat(500)]});
    let variables = Variables::new().with("any", CelValue::json(&object));

    for source in [
        "any.text.matches('.{1000}.{1000}b')",
        "any.text.findAll('a*b|a') == []",
        "any.patterns.exists(pattern, ''.matches(pattern))",
        &format!("lists.range(1000).all(i, {}true)", "true && ".repeat(200)),
        "any.text.replace('a', any.text.substring(4000)) == ''",
    ] {
        let before = values::work::spent();
        let evaluation = compile(source).expect(source).evaluate(&variables, 6_000);

        assert!(
            evaluation.result.is_err_and(|error| error.is_cost_exceeded()),
            "{source}"
        );

        assert!(
            evaluation.cost > 6_000 && values::work::spent() - before < 10_000_000,
            "{source}"
        );
    }
}

#[test]
fn ordinary_patterns_on_long_texts_have_the_cost_of_upstream() {
    let text = json!("word 1234 ".repeat(100_000));
    let variables = Variables::new().with("any", CelValue::json(&text));

    for (source, cost) in [
        ("any.matches('^[a-z0-9 ]+$')", 300_004),
        ("any.findAll('[0-9]+').size() == 100000", 200_005),
    ] {
        let evaluation = compile(source).unwrap().evaluate(&variables, limits::EXPRESSION);
        assert!(matches!(evaluation.result, Ok(CelValue::Bool(true))), "{source}");
        assert_eq!(evaluation.cost, cost, "{source}");
    }
}

#[test]
fn a_caller_can_stop_an_evaluation() {
    let program = compile("lists.range(50000).all(i, i >= 0)").unwrap();

    let run = || {
        program
            .evaluate(&Variables::new(), limits::EXPRESSION)
            .result
            .is_ok()
    };

    let before = values::work::spent();
    assert!(values::work::limited(200_000, run).is_err());
    assert!(values::work::spent() - before < 201_000);
    assert!(run());
}
