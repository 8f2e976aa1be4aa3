//! The meaning of patterns, and the work of compiling and matching them. The expected results of Go's syntax are those of Go 1.26.

use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

fn ample() -> MatchBudget<'static> {
    MatchBudget::new(u64::MAX, 32 << 20)
}

/// All matches. The table, the lazy automaton and the simulation must agree.
fn found<'t>(syntax: PatternSyntax, source: &str, text: &'t str) -> Vec<&'t str> {
    let full = syntax.compile(source).expect(source);
    let plain = syntax.compile_plain(source).0.expect(source);

    let [all, others] = [&*full, &plain].map(|pattern| {
        let mut all = Vec::new();

        let keep = |found| {
            all.push(found);
            true
        };

        pattern.find_each(text, &mut ample(), keep).expect(source);

        assert_eq!(
            pattern.matches(text, &mut ample()),
            Ok(!all.is_empty()),
            "{source}"
        );

        all
    });

    assert_eq!(all, others, "{source}");
    let mut lazy = LazyDfa::new(&plain.program, &plain.alphabet, &mut ample()).unwrap();

    assert_eq!(
        lazy.scan(text, 0, &mut ample()).unwrap().is_some(),
        !all.is_empty(),
        "{source}"
    );

    all
}

/// Three letters `a` for each `b`, in an order that does not repeat.
fn irregular(length: usize) -> String {
    let states = std::iter::successors(Some(1_u64), |state| {
        Some(state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1))
    });

    states
        .take(length)
        .map(|state| if state >> 62 == 0 { 'b' } else { 'a' })
        .collect()
}

#[test]
fn patterns_have_the_meaning_that_they_have_in_go() {
    let check = |source, text, expected: &[&str]| {
        assert_eq!(found(PatternSyntax::Go, source, text), expected, "{source}")
    };

    check(r"\d+|\w+", "١2 été", &["2", "t"]);
    check(r"\s", "\u{b}\u{a0}\t", &["\t"]);
    check(r"\b.", "éa b", &["a", " ", "b"]);
    check(r"a\B", "aé aa", &["a"]);
    check(r"^a$", "a\n", &[]);
    check(r"(?m)^.$", "a\r\nb\nc", &["b", "c"]);
    check(r"(?s:.).", "\n\na", &["\na"]);
    check(r"(?i)k\W", "\u{212a}- k\u{212a}", &["\u{212a}-"]);
    check(r"(?i:a)a(?i)b|c", "AaB AA C", &["AaB", "C"]);
    check(r"(?U)a+b+?", "aabb", &["aabb"]);
    check(r"\Qa.\E+\Q*", "ab* a..*", &["a..*"]);

    check(
        r"{a}|a{,2}|b{01}|c{2",
        "{a} a{,2} b{01} c{2",
        &["{a}", "a{,2}", "b{01}", "c{2"],
    );

    check(r"[]a][^]a][[]", "]b[", &["]b["]);
    check(r"[a&&b~~]+[+--]", "a&b~,", &["a&b~,"]);
    check(r"[\w-.]+", "a-.,", &["a-."]);
    check(r"[[:word:]][[:^alpha:]][[:]", "_1:", &["_1:"]);
    check(r"\0\12\141\x62\x{e4}\ \_\<", "\0\nabä _<", &["\0\nabä _<"]);
    check(r"(?P<1>a)(?<1>b)", "ab", &["ab"]);

    check(
        r"\pL\p{^L}\P{^Greek}\p{Letter}\p{LC}\p{Sc}\p{Any}",
        "ä1αbc$\n",
        &["ä1αbc$\n"],
    );

    check(r"[^\p{Cs}\x{d800}-\x{dfff}]", "a", &["a"]);
    check(r"a*", "baab", &["", "aa", ""]);
    check(r"a|ab|abc", "abc", &["a"]);
    check(r"(|a)*", "aa", &["", "", ""]);
    check(r"(a|b){2,3}?c{0}d{2,}", "ababddd", &["babddd"]);
    check(r"^*a(?i)*$?", "aa", &["aa"]);
}

#[test]
fn malformed_patterns_get_the_errors_of_go() {
    for (source, expected) in [
        ("(a", "missing closing ): `(a`"),
        ("a)", "unexpected ): `a)`"),
        ("(*", "missing argument to repetition operator: `*`"),
        ("a*?{2}", "invalid nested repetition operator: `*?{2}`"),
        ("[a-", "missing closing ]: `[a-`"),
        ("[z-a]", "invalid character class range: `z-a`"),
        ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
        (r"\p{Foo}", r"invalid character class range: `\p{Foo}`"),
        ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
        ("(?i-)", "invalid or unsupported Perl syntax: `(?i-)`"),
        ("(?P<a.b>c)", "invalid named capture: `(?P<a.b>`"),
        ("a\\", "trailing backslash at end of expression: ``"),
        (r"\1", r"invalid escape sequence: `\1`"),
        (r"\x{110000}", r"invalid escape sequence: `\x{110000`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("a{2,1}", "invalid repeat count: `{2,1}`"),
    ] {
        assert_eq!(
            PatternSyntax::Go.check(source),
            Err(PatternError::Syntax(expected.to_owned()))
        );
    }
}

#[test]
fn published_patterns_with_repeated_categories_are_small_and_checked() {
    for (source, most) in [
        (r"^[\p{L}\p{N}_.:/=+\-@ ]{1,256}$", 256),
        (r"^([\p{L}\p{Z}\p{N}_.:/=+\-@]{0,1000})$", 1000),
        (r"^[\p{L}\p{M}\p{S}\p{N}\p{P}]{1,1000}$", 1000),
        (r"(?i)^\P{C}{0,1000}$", 1000),
    ] {
        assert!(
            PatternSyntax::Go.compile(source).expect(source).bytes < 128 << 10,
            "{source}"
        );

        assert_eq!(
            found(PatternSyntax::Go, source, &"漢".repeat(most)).len(),
            1,
            "{source}"
        );

        assert!(
            found(PatternSyntax::Go, source, &"漢".repeat(most + 1)).is_empty(),
            "{source}"
        );

        assert!(found(PatternSyntax::Go, source, "a\u{1}").is_empty(), "{source}");
    }
}

#[test]
fn deep_patterns_need_no_stack() {
    let run = || {
        for (open, close, depth) in [
            ("(", ")", 999),
            ("(b|", ")", 499),
            ("(?:", ")+", 999),
            ("(?:", ")", 20_000),
        ] {
            let source = [&open.repeat(depth), "a", &close.repeat(depth)].concat();
            assert_eq!(found(PatternSyntax::Go, &source, "xa"), ["a"]);
        }
    };

    std::thread::Builder::new()
        .stack_size(64 << 10)
        .spawn(run)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn patterns_have_the_meaning_that_they_have_in_the_crate() {
    let long = "a".repeat(2000);

    let check = |source, text, expected: &[&str]| {
        assert_eq!(found(PatternSyntax::Rust, source, text), expected, "{source}")
    };

    check(r"\b\w+\b", "été, ١", &["été", "١"]);
    check(r"\<.|.\>", "ébc", &["é", "c"]);
    check(r"(?Rm)^.*$", "a\r\nb", &["a", "b"]);
    check(r"(?x) [a-z&&[^b]] {2000} # comment", &long, &[&long]);
    check(r"(?-u:\w+)", "äb", &["b"]);
    let pattern = compile(r"(?i)^/api(/|$)(x)?(?:(.)/)*(.*)").unwrap();
    let groups = pattern.groups("/API/a/b/rest", &mut ample()).unwrap().unwrap();

    let expected = [
        Some("/API/a/b/rest"),
        Some("/"),
        None,
        Some("b"),
        Some("rest"),
        None,
    ];

    assert_eq!(
        [0, 1, 2, 3, 4, usize::MAX].map(|number| groups.get(number)),
        expected
    );

    assert!(pattern.groups("/apis", &mut ample()).unwrap().is_none());
}

#[test]
fn an_ordinary_pattern_takes_one_step_for_each_byte() {
    let text = "abcd".repeat(1 << 18);

    for source in [
        r"^[a-z]+$",
        r"^([A-Za-z0-9+/]{4})*={0,2}$",
        r"^[\p{L}\p{N} ]*$",
        r"\d{3}-\d{4}",
        r"x.{30}y",
    ] {
        let mut budget = MatchBudget::new(text.len() as u64 + 5000, 64 << 10);

        assert!(
            PatternSyntax::Go
                .compile(source)
                .unwrap()
                .matches(&text, &mut budget)
                .is_ok(),
            "{source}"
        );
    }
}

#[test]
fn a_costly_search_ends_at_its_budget_and_can_be_repeated() {
    let pattern = compile("^.*a.{1000}c").unwrap();
    let text = irregular(3000);
    let mut small = MatchBudget::new(100_000, 1 << 20);
    assert_eq!(pattern.matches(&text, &mut small), Err(SearchStopped::Exceeded));
    assert!(small.spent() < 110_000);

    assert_eq!(
        pattern.matches("", &mut small),
        Err(SearchStopped::Exceeded),
        "the budget stays exceeded"
    );

    let steps = [0, 1].map(|_| {
        // With this memory, the automaton drops its states many times.
        let mut large = MatchBudget::new(u64::MAX, 256 << 10);

        assert_eq!(
            pattern.matches(&format!("{text}a{}c", &text[..1000]), &mut large),
            Ok(true)
        );

        large.spent()
    });

    assert_eq!(steps[0], steps[1]);
}

#[test]
fn a_search_ends_when_it_is_cancelled() {
    let polls = AtomicU32::new(0);
    let is_cancelled = || polls.fetch_add(1, Ordering::Relaxed) >= 3;
    let mut budget = ample().cancelled_by(&is_cancelled);

    let result = compile("^.*a.{1000}c")
        .unwrap()
        .matches(&irregular(30_000), &mut budget);

    assert_eq!(result, Err(SearchStopped::Cancelled));
    assert!(budget.spent() < 4 * budget::POLL_STEPS);
}

#[test]
fn groups_have_a_limit_of_memory() {
    let pattern = compile(&format!("^/x{}", "(a?)".repeat(5000))).unwrap();

    let groups = pattern
        .groups("/xaa", &mut MatchBudget::new(u64::MAX, 2 << 20))
        .unwrap()
        .unwrap();

    assert_eq!([2, 3].map(|number| groups.get(number)), [Some("a"), Some("")]);
    let long = format!("/x{}", "a".repeat(200));

    assert_eq!(
        pattern
            .groups(&long, &mut MatchBudget::new(u64::MAX, 2 << 20))
            .err(),
        Some(SearchStopped::Exceeded)
    );
}

#[test]
fn finding_all_matches_counts_each_pass_over_the_text() {
    let pattern = PatternSyntax::Go.compile("a*b|a").unwrap();
    let mut budget = MatchBudget::new(1_000_000, 1 << 20);

    assert_eq!(
        pattern.find_each(&"a".repeat(10_000), &mut budget, |_| true),
        Err(SearchStopped::Exceeded)
    );
}

#[test]
fn a_source_is_shared_as_long_as_it_is_used() {
    let first = compile("^a{7}$").unwrap();
    (0..5000).for_each(|number| check(&number.to_string()).unwrap());

    assert!(
        Arc::ptr_eq(&first, &compile("^a{7}$").unwrap()),
        "other sources do not displace it"
    );

    assert!(!Arc::ptr_eq(
        &first,
        &PatternSyntax::Go.compile("^a{7}$").unwrap()
    ));

    drop(first);
    assert!(!shared().contains_key(&(PatternSyntax::Rust, "^a{7}$".into())));
}

#[test]
fn one_pattern_has_a_limit() {
    let folded = format!("(?i){}", r"[\x00-\x{10ffff}]".repeat(40));

    for source in [
        "a{1000}{1000}",
        "((a{4000000000}){4000000000})",
        &"a".repeat(70_000),
        &folded,
    ] {
        assert_eq!(check(source), Err(PatternError::TooLarge));
    }

    assert_eq!(PatternSyntax::Go.check(&"a{1000}".repeat(600)), Ok(()));
    let deep = ["(".repeat(10_000), "a".repeat(10_000), ")*".repeat(10_000)].concat();

    for source in [
        "a{1000}".repeat(800),
        r"\pL".repeat(2000),
        "(".repeat(1 << 20),
        deep,
    ] {
        assert_eq!(PatternSyntax::Go.check(&source), Err(PatternError::TooLarge));
    }
}

#[test]
fn the_patterns_of_an_object_have_a_limit_together() {
    let costly = |number: usize| format!("(?i)[^a][^b][^c][^d]{number}");
    compilation::within(|| (0..1000).try_for_each(|_| check(&costly(0)))).expect("one source counts once");

    let accepted = || {
        (0..1000)
            .map_while(|number| compile(&costly(number)).ok())
            .collect::<Vec<_>>()
    };

    let first = compilation::within(accepted);
    assert!((10..40).contains(&first.len()), "{}", first.len());

    assert_eq!(
        compilation::within(accepted).len(),
        first.len(),
        "shared sources count as much as new ones"
    );
}
