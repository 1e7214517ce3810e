//! Tests of approved templates.

use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::{ApprovalRequest, Command};
use writ_model::approval::digest_list::DigestList;
use writ_model::approval::template::Template;
use writ_model::{ApprovalId, DurationMs};

use crate::world::*;

const HOUR_MS: u64 = 3_600_000;

fn propose_template(world: &mut World, id: &str) -> ApprovalId {
    let template = Template {
        name: "purge".into(),
        description: format!("version {id}"),
        parameters: Vec::new(),
        rows_max: 10,
        runs_per_hour: 2,
        lifetime: DurationMs(2 * HOUR_MS),
        groups: groups(&["developers"]),
        principals: [].into(),
        search_path: Vec::new(),
        definitions: DigestList(vec![[2; 32]]),
    };
    world.request(
        id,
        ApprovalRequest {
            idempotency_key: id.into(),
            subject: writ_control_core::RequestSubject::Template(Box::new(template)),
            ..request("user:dana", &[])
        },
    )
}

fn approved_template() -> (World, ApprovalId) {
    let mut world = World::new();
    let id = propose_template(&mut world, "apr-1");
    assert!(!try_run_template(&mut world, &id, "user:dana"));
    world.ok(person("user:ben"), vote(&id, true));
    (world, id)
}

fn try_run_template(world: &mut World, template: &ApprovalId, who: &str) -> bool {
    let run = claim(template, &format!("st-{}", world.log.len()), request(who, &[]));
    world.try_run(node("edge-1"), run).is_ok()
}

#[test]
fn a_template_covers_its_users_at_its_rate_until_it_expires() {
    let (mut world, id) = approved_template();
    let tried = ["user:carol", "user:dana", "service:batch", "user:dana"]
        .map(|who| try_run_template(&mut world, &id, who));
    assert_eq!(tried, [false, true, true, false]);
    world.advance_ms(HOUR_MS);
    assert!(try_run_template(&mut world, &id, "user:dana"));
    world.advance_ms(HOUR_MS);
    assert!(!try_run_template(&mut world, &id, "user:dana"));
}

#[test]
fn only_an_edge_suspends_a_template() {
    let (mut world, id) = approved_template();
    let suspend = || Command::Approvals(ApprovalCommand::SuspendTemplate { id: id.clone() });
    world.refused(person("user:dana"), suspend());
    assert!(try_run_template(&mut world, &id, "user:dana"));
    world.ok(node("edge-1"), suspend());
    assert!(!try_run_template(&mut world, &id, "user:dana"));
}

#[test]
fn a_new_version_replaces_a_template_once_it_is_approved() {
    let (mut world, old) = approved_template();
    let new = propose_template(&mut world, "apr-2");
    assert!(try_run_template(&mut world, &old, "user:dana"));
    world.ok(person("user:ben"), vote(&new, true));
    assert_eq!([&old, &new].map(|id| try_run_template(&mut world, id, "user:dana")), [false, true]);
}
