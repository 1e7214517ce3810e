//! Tests of deeply nested rules. A rule that compiles can be evaluated on any thread, and a deeper
//! rule is rejected without a stack overflow.

use writ_model::Verdict;
use writ_policy::{DEPTH_MAX, DepthExceeded, Policies, PolicyFile, PolicyProblem, nesting_depth};

use crate::common::*;

/// The default stack size of a thread, which is less than a deep rule needs.
const STACK_BYTES: usize = 2 * 1024 * 1024;

fn permit_when(condition: &str) -> String {
    format!("permit (principal, action, resource) when {{ {condition} }};")
}

/// Compiles and evaluates `text` on a thread with a small stack.
fn decide_on_small_stack(text: String) -> Result<Verdict, Vec<PolicyProblem>> {
    let work = move || {
        let file = PolicyFile { name: "site.cedar".to_owned(), text };
        let policies = Policies::compile(&[file]).map_err(|error| error.problems)?;
        Ok(connect(&policies, &dana(), "prod").verdict)
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
    thread.expect("a thread").join().expect("it lives")
}

/// Returns one expression for each form of nesting, each at least `levels` deep. All evaluate to
/// true.
fn nested_expressions(levels: usize) -> Vec<(&'static str, String)> {
    let person = "principal == User::\"dana\"";
    let nest =
        |open: &str, times: usize| format!("{}true{}", open.repeat(times), ")".repeat(times));
    vec![
        ("and", vec!["true"; levels].join(" && ")),
        ("or", format!("{} || true", vec![person; levels].join(" || "))),
        ("brackets", nest("(", levels)),
        // Two levels each.
        ("and in brackets", nest("(true && ", levels / 2)),
        ("if", format!("{}true", "if false then false else ".repeat(levels))),
        ("plus", format!("0 < {}", vec!["1"; levels].join(" + "))),
        ("sets", format!("{}1{} != []", "[".repeat(levels), "]".repeat(levels))),
        ("records", format!("{}1{} != {{}}", "{a: ".repeat(levels), "}".repeat(levels))),
        ("conditions", format!("true }} {} when {{ true", "when { true } ".repeat(levels))),
    ]
}

#[test]
fn policies_just_under_the_depth_limit_evaluate_on_a_small_stack() {
    // The rule around it has a few levels of its own.
    for (way, condition) in nested_expressions(DEPTH_MAX - 10) {
        match decide_on_small_stack(permit_when(&condition)) {
            Ok(verdict) => assert_eq!(verdict, Verdict::Allow, "{way}"),
            // Comparing with an empty literal is what Cedar's validator does not like.
            Err(problems) => {
                assert!(matches!(way, "sets" | "records"), "{way}: {problems:?}");
            }
        }
    }
}

#[test]
fn policies_over_the_depth_limit_fail_to_compile_with_a_position() {
    for levels in [DEPTH_MAX + 10, 100_000] {
        for (way, condition) in nested_expressions(levels) {
            let problems = decide_on_small_stack(permit_when(&condition)).expect_err(way);
            assert!(problems[0].message.contains("nested deeper than"), "{way}: {problems:?}");
            assert!(problems[0].column > DEPTH_MAX, "{way}: {problems:?}");
        }
    }
}

#[test]
fn long_lists_and_many_rules_do_not_hit_the_depth_limit() {
    let people: Vec<String> = (0..2_000).map(|n| format!("User::\"u{n}\"")).collect();
    let listed =
        format!("principal is User && [{}, User::\"dana\"].contains(principal)", people.join(", "));
    assert_eq!(decide_on_small_stack(permit_when(&listed)), Ok(Verdict::Allow));
    let many = permit_when("principal == User::\"nobody\"").repeat(300) + &permit_when("true");
    assert_eq!(decide_on_small_stack(many), Ok(Verdict::Allow));
}

#[test]
fn brackets_and_operator_chains_add_depth_but_list_items_do_not() {
    let cases = [
        ("", 0),
        ("a", 0),
        ("a && b", 1),
        ("a && b || c", 2),
        ("((a))", 2),
        ("a && (b && (c && d))", 5),
        ("[a, b, c, d]", 1),
        ("[a.b, c.d]", 2),
        ("f(a && b); g(c);", 2),
        ("\"((((\" // ((((\n", 0),
        (r#""\"((" && "\\" && a"#, 2),
        ("iffy && elsewhere", 1),
        ("if a then b else if c then d else e", 2),
        ("a == b.c && d in e && f has g", 4),
    ];
    for (text, depth) in cases {
        assert_eq!(nesting_depth(text), Ok(depth), "{text}");
    }
}

#[test]
fn exceeding_the_depth_limit_reports_the_offset() {
    assert_eq!(nesting_depth(&"(".repeat(DEPTH_MAX)), Ok(DEPTH_MAX));
    assert_eq!(nesting_depth(&"(".repeat(10 * DEPTH_MAX)), Err(DepthExceeded(DEPTH_MAX)));
    let chain = vec!["a"; DEPTH_MAX + 1].join("&&");
    assert!(nesting_depth(&chain).is_ok());
    assert_eq!(nesting_depth(&format!("{chain}&&a")), Err(DepthExceeded(chain.len())));
    assert!(
        nesting_depth(&vec!["a && b"; 10 * DEPTH_MAX].join(", ")).is_ok(),
        "a long list is not deep"
    );
}

#[test]
fn a_carriage_return_ends_a_comment() {
    let brackets = "(".repeat(DEPTH_MAX + 1);
    assert!(nesting_depth(&format!("// comment\r{brackets}")).is_err());
    assert_eq!(nesting_depth(&format!("// comment {brackets}")), Ok(0), "control");
}
