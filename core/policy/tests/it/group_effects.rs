//! Tests of whether joining a group can restrict access.

use writ_policy::{Policies, PolicyFile, default_pack, with_default_pack};

fn rule_may_restrict(rule: &str) -> bool {
    let text =
        format!("@id(\"own\") {};", rule.replace("REST", r#"action == Action::"Read", resource"#));
    let files = with_default_pack(&[PolicyFile { name: "own.cedar".into(), text }]);
    Policies::compile(&files)
        .expect("valid")
        .may_joining_group_restrict(&"g".parse().expect("name"))
}

#[test]
fn an_edited_rule_of_the_default_pack_is_checked_like_any_other() {
    let may_restrict = |group: &str, from: &str, to: &str| {
        let mut files = default_pack();
        assert!(files.iter().any(|it| it.text.contains(from)), "{from}");
        files.iter_mut().for_each(|it| it.text = it.text.replace(from, to));
        Policies::compile(&files)
            .expect("valid")
            .may_joining_group_restrict(&group.parse().expect("name"))
    };
    for (group, from, to) in [
        ("on-call", r#"@approvers("dba, admins")"#, r#"@approvers("admins")"#),
        ("developers", r#"@access_mode("read_only")"#, ""),
        ("developers", r#"@id("pack.people")"#, r#"@id("pack.staff")"#),
    ] {
        assert!(!may_restrict(group, from, &format!("// A comment.\n{from}")), "{from}");
        assert!(may_restrict(group, from, to), "{from}");
    }
}

#[test]
fn may_restrict_is_false_only_for_groups_that_can_only_grant_access() {
    for (expected, rule) in [
        (false, r#"permit (principal in Group::"g", REST)"#),
        (false, r#"forbid (principal in Group::"other", REST)"#),
        (false, r#"forbid (principal, REST) unless { principal in [Group::"g", Group::"h"] }"#),
        (
            false,
            r#"forbid (principal, REST) when { context.writes && !principal.groups.contains("g") }"#,
        ),
        (true, r#"forbid (principal in Group::"g", REST)"#),
        (true, r#"forbid (principal is User in Group::"g", REST)"#),
        (true, r#"forbid (principal, REST) when { principal is User in Group::"g" }"#),
        (
            true,
            r#"@mask("partial(0,4)") forbid (principal, action == Action::"Unmasked", resource) unless { principal in Group::"g" }"#,
        ),
        (
            true,
            r#"@approvers("admins") permit (principal in Group::"g", action == Action::"RequestAccess", resource)"#,
        ),
        (true, r#"@max_rows("1") permit (principal in Group::"g", REST)"#),
        (true, r#"permit (principal, REST) unless { principal.groups.containsAny(["g"]) }"#),
        (true, r#"permit (principal, REST) when { (principal in Group::"g") == false }"#),
        (true, r#"permit (principal, REST) when { principal.groups == ["h"] }"#),
        (true, r#"forbid (principal, REST) when { principal.groups.contains(context.database) }"#),
    ] {
        assert_eq!(rule_may_restrict(rule), expected, "{rule}");
    }
}
