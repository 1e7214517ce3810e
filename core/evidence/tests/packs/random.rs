//! Differential test on random lakes, including record orders that no real fleet would produce. The
//! script's SQL must return the same rows as the exporter.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use writ_audit::{
    LoginRole, Outcome, RecordBody, RecordGap, ServerDatabase, ServerRoles, ServerSessions,
    SessionClosed, SourceStarted, TextValue,
};
use writ_evidence::leavers::Leaver;
use writ_evidence::{Evidence, Framework, Moment, Thresholds};
use writ_model::Timestamp;

use crate::attacks::run_script;
use crate::lake::{EDGE, Lake, hours_after, intent, server};
use crate::oversight::response;
use crate::pack::{Pack, export_options};

/// The number of random lakes, unless `WRIT_LAKES` requests more.
const LAKES: u64 = 12;
const MINUTE_US: i64 = 60_000_000;
const PEOPLE: &[&str] = &["user:dana", "user:gone", "user:new", "agent:bot", "agent:gone"];
const EDGES: &[&str] = &[EDGE, "edge-1#2", "edge-2", "edge-3"];
const SERVERS: &[&str] = &["db:5432/shop", "db:5432/other", "far:5432/shop"];
/// Strings that JSON and SQLite could encode in more than one way.
const TEXTS: &[&str] =
    &["", "a", "7", "a\0b", "\"\\/\u{8}\u{c}\n\r\t\u{1f}\u{7f}", "Ä\u{2028}😀", "[1]"];

/// The SplitMix64 pseudo-random generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.below(all.len() as u64)).expect("small")]
    }

    fn pick_texts(&mut self) -> Vec<&'static str> {
        (0..self.below(3)).map(|_| self.pick(TEXTS)).collect()
    }
}

fn random_approval_event(dice: &mut Dice) -> (String, Value) {
    let id = format!("apr-{}", dice.below(12));
    let key = format!("held-{}", dice.below(6));
    let digest = vec![dice.below(256); 32];
    let request = json!({"idempotency_key": key, "principal": dice.pick(PEOPLE), "on_behalf_of": dice.pick_texts(),
        "session": dice.pick(TEXTS), "statement_text": dice.pick(TEXTS), "binding_digest": digest,
        "ticket_patterns": &TEXTS[..digest[0] as usize % 3], "ticket": TEXTS[digest[0] as usize % 2]});
    let ends = dice.pick(&["granted", "denied", "expired", "cancelled", "revoked"]);
    let vote = json!({"approver": dice.pick(PEOPLE), "approve": !dice.one_in(3)});
    let (step, payload) = match dice.below(10) {
        0 | 1 => ("requested", json!({"id": id, "request": request})),
        2 => ("joined", json!({"id": id, "session": request})),
        3..=5 => ("voted", json!({"id": id, "vote": vote})),
        6 if dice.one_in(3) => ("used", json!({ "id": id })),
        6 => ("used", json!({"id": id, "key": key, "binding_digest": digest})),
        _ => (ends, json!({ "id": id })),
    };
    (format!("approval_{step}"), payload)
}

fn add_random_access_event(dice: &mut Dice, lake: &mut Lake) {
    let id = dice.pick(PEOPLE);
    let request = format!("apr-{}", dice.below(13));
    let payload = json!({"id": id, "group": dice.pick(TEXTS), "request": request, "emergency": !dice.one_in(3)});
    lake.add_event(
        dice.pick(&["access_granted", "access_granted", "access_revoked"]),
        dice.pick(PEOPLE),
        payload,
    );
}

/// Appends an event about alerts, detection rules, reviews or deployments.
fn add_random_oversight_event(dice: &mut Dice, lake: &mut Lake) {
    let id = dice.pick(PEOPLE);
    let text = dice.pick(TEXTS);
    let number = dice.below(9);
    // Not "a": SQLite would read the text "a\0b" as that group, and a real group's name has no NUL.
    let group = dice.pick(&["b", "7"]);
    let later = lake.now + dice.pick(&[-9, 3, 900]) * MINUTE_US;
    let run = format!("apr-{}", dice.below(13));
    let review = dice.below(2);
    let finding = json!({"summary": text, "subject": dice.one_in(2).then_some(id), "involved": [id, dice.pick(PEOPLE)]});
    let actor = if dice.one_in(3) { "system" } else { dice.pick(PEOPLE) };
    let (kind, payload) = match dice.below(14) {
        0 => (
            "alert_raised",
            json!({"number": number, "source": {"rule": text, "severity": "low"}, "finding": finding}),
        ),
        1 => ("alert_repeated", json!({"number": number, "finding": finding})),
        2 => ("alert_closed", json!({"number": number, "reason": text})),
        3 => (
            "detections_ran",
            json!({"rules": {"a": {"runs": number / 6, "failures": 1}, "b": {"runs": 0}}}),
        ),
        4 if dice.one_in(3) => ("review_started", json!({ "review": review })),
        4 | 5 => (
            "review_items_added",
            json!({"review": review, "due_at": later, "memberships": [{"id": id, "group": group}]}),
        ),
        6 | 7 => (
            "membership_reviewed",
            json!({"review": review, "id": id, "group": group, "keep": dice.one_in(3), "usage": {"need": text}}),
        ),
        8 | 9 => ("principal_groups_set", json!({"id": id, "groups": [group]})),
        10 => {
            lake.use_change_approval(&run, dice.pick(&[actor, id]));
            ("principal_groups_set", json!({"id": actor, "groups": []}))
        }
        11 => ("deployment_started", json!({"id": run, "until": later, "summary": text})),
        12 => ("deployment_ended", json!({"id": run, "reason": text})),
        _ => {
            lake.add_event("deployment_started", id, json!({"id": "apr-1", "until": later}));
            let mut intent = intent(&format!("deployed-{}", lake.now), id);
            intent.profile.rules = vec!["deployment.approved".parse().expect("a rule")];
            intent.approval = dice.pick(&["apr-1", &run]).parse().ok();
            return lake.run_statement(intent, 1);
        }
    };
    lake.add_event(
        kind,
        actor,
        if dice.one_in(25) { json!({"left_out": {"bytes": 9}}) } else { payload },
    );
}

fn random_other_event(dice: &mut Dice) -> (String, Value) {
    let id = dice.pick(PEOPLE);
    let text = dice.pick(TEXTS);
    let edge = dice.pick(&["edge-2", "edge-3", "edge-4", "edge-5"]);
    let column = json!({"schema": text, "relation": "r", "column": dice.pick(TEXTS)});
    let files: Vec<Value> = dice.pick_texts().iter().map(|name| json!({ "name": name })).collect();
    let (kind, payload) = match dice.below(18) {
        0 if dice.one_in(3) => {
            let new = json!({"id": id, "groups": dice.pick_texts(), "on_behalf_of": text, "disabled": dice.one_in(2)});
            ("principal_added", json!({ "principal": new }))
        }
        0..=3 => ("principal_disabled", json!({ "id": id })),
        4..=6 => ("principal_enabled", json!({ "id": id })),
        7 => ("principal_groups_set", json!({"id": id, "groups": dice.pick_texts()})),
        8 => ("access_reviewed", json!({"accounts": [{"id": id}, {"id": dice.pick(PEOPLE)}]})),
        9 if dice.one_in(3) => ("login_key_confirmed", json!({ "id": id })),
        9 if dice.one_in(2) => ("invitation_issued", json!({ "principal": id })),
        9 => (dice.pick(&["password_set", "password_removed"]), json!({"id": id, "number": 2})),
        10 => (
            "node_enrolled",
            json!({"name": edge, "kind": dice.pick(&["edge", "lake"]), "gap": dice.pick(&["", "", "replaced"])}),
        ),
        11 => ("node_removed", json!({ "name": edge, "gap": dice.pick(&["", "it had records"]) })),
        12 if dice.one_in(3) => ("crypto_modules_changed", json!({"modules": ["AWS-LC 5", text]})),
        12 => ("command_refused", json!({"command": text, "reason": dice.pick(TEXTS)})),
        13 => ("policies_applied", json!({ "files": files })),
        14 => ("classification_detected", json!({"database": text, "columns": files})),
        15 => {
            let classification = json!({"column": column, "tag": dice.pick(TEXTS)});
            (
                "classification_overridden",
                json!({"database": "d", "classification": classification}),
            )
        }
        16 => ("classification_reset", json!({"database": "d", "column": column})),
        _ => ("environment_set", json!({"environment": {"name": text}})),
    };
    // An event that was too large says nothing.
    (kind.to_owned(), if dice.one_in(25) { json!({"left_out": {"bytes": 9}}) } else { payload })
}

fn append_event(dice: &mut Dice, lake: &mut Lake, (kind, payload): (String, Value)) {
    let is_about_key = ["login_key_confirmed", "invitation_issued"].contains(&kind.as_str());
    let actor = if is_about_key && dice.one_in(2) { "system" } else { dice.pick(PEOPLE) };
    lake.add_event(&kind, actor, payload);
    let bytes = lake.records.last().and_then(|stored| stored.bytes.clone()).expect("a record");
    let body = writ_audit::Record::decode(&bytes).expect("a record").body;
    if dice.one_in(10) {
        lake.add_record("control-plane:2", body);
    }
}

fn random_database(dice: &mut Dice, name: &str) -> ServerDatabase {
    let database = dice.pick(&["shop", "shop-2"]).parse().expect("a name");
    ServerDatabase { database, server: name.to_owned(), ..server() }
}

/// Appends random edge activity other than counter readings. Ids may repeat, and an end record may
/// have no matching start.
fn add_random_traffic(dice: &mut Dice, lake: &mut Lake) {
    let id = format!("id-{}", dice.below(4));
    let user = dice.pick(PEOPLE);
    let body = match dice.below(9) {
        0 | 1 => return lake.open_session(&id, user, dice.one_in(2)),
        2 => RecordBody::SessionClosed(SessionClosed {
            session: id.parse().expect("an id"),
            reason: String::new(),
            statements: 0,
            duration_us: 0,
        }),
        3 => {
            let mut intent = intent(&id, user);
            intent.profile.text = TextValue::Clear(dice.pick(TEXTS).to_owned());
            intent.profile.writes = intent.profile.reads.clone();
            intent.profile.writes[0].columns.truncate(dice.pick(&[0, 1]));
            RecordBody::Intent(intent)
        }
        4 => RecordBody::Outcome(Outcome {
            statement: id.parse().expect("an id"),
            sqlstate: dice.one_in(2).then(|| "42501".to_owned()),
            rows: dice.pick(&[0, 5_000, u64::MAX]),
            bytes_out: 0,
            duration_us: 0,
            cancelled: false,
            command_tag: String::new(),
            rows_changed: String::new(),
        }),
        5 => RecordBody::Gap(RecordGap {
            first: dice.below(3),
            last: dice.below(4),
            reason: String::new(),
        }),
        6 => RecordBody::SourceStarted(SourceStarted {
            version: "0.1.0".into(),
            environment: "prod".into(),
            was_clean_shutdown: dice.one_in(2),
        }),
        7 => return lake.record_failed_login(dice.pick(TEXTS)),
        _ => {
            let name = dice.pick(SERVERS);
            let main_login = dice.pick(TEXTS).to_owned();
            let target = random_database(dice, name);
            let names = dice.pick_texts();
            let role = |name: &str| LoginRole {
                name: name.to_owned(),
                superuser: dice.one_in(2),
                valid_until: dice.one_in(2).then_some(Timestamp(i64::MAX)),
            };
            let limited_roles = names.iter().skip(1).map(|name| (*name).to_owned()).collect();
            let roles = names.into_iter().map(role).collect();
            RecordBody::ServerRoles(ServerRoles {
                target,
                main_login,
                limited_roles,
                roles,
                omitted_count: 0,
            })
        }
    };
    lake.add_record(dice.pick(EDGES), body);
}

/// A database server, with each edge's start time and number of sessions opened there.
struct Server {
    name: &'static str,
    session_count: u64,
    counted_since: Option<Timestamp>,
    is_pooled: bool,
    edges: Vec<(i64, u64)>,
}

impl Server {
    /// Opens sessions and records one edge's counter reading, with occasional faults.
    fn simulate_reading(&mut self, dice: &mut Dice, lake: &mut Lake, now: Moment) {
        let which = usize::try_from(dice.below(self.edges.len() as u64)).expect("small");
        let (since, opened) = &mut self.edges[which];
        let more = dice.pick(&[0, 0, 0, 1, 3]);
        *opened += more;
        self.session_count +=
            if self.is_pooled { more / 2 } else { more } + u64::from(dice.one_in(30));
        match dice.below(500) {
            0 => self.session_count /= 2,
            1 => self.counted_since = Some(Timestamp(now.micros())),
            _ => {}
        }
        let is_last = dice.one_in(60);
        let is_killed = dice.one_in(300);
        let reading = ServerSessions {
            database: random_database(dice, self.name),
            server_count: (!dice.one_in(10)).then_some(self.session_count),
            counted_since: self.counted_since,
            process_since: Timestamp(*since),
            opened_count: *opened,
            opened_max: *opened + dice.pick(&[0, 0, 2]),
            is_last,
        };
        lake.add_record(&format!("edge-{}", which + 1), RecordBody::ServerSessions(reading));
        if is_last || is_killed {
            *since = now.micros();
            *opened = 0;
        }
    }
}

fn random_leavers(dice: &mut Dice) -> Vec<Leaver> {
    let leaver = |_| {
        let left_at = hours_after("2026-03-31", dice.pick(&[0, 30, 30, 70, 100, 400]));
        let returned =
            dice.one_in(2).then(|| left_at.plus_micros(dice.pick(&[900, 9_000]) * MINUTE_US));
        let person = dice.pick(&["gone", " User:DANA\u{a0}", "new", "stranger"]).to_owned();
        Leaver { person, left_at, returned }
    };
    (0..5).map(leaver).collect()
}

/// Returns a random pack that covers a few days, from a lake that also has earlier and later
/// records.
fn random_pack(seed: u64) -> (Pack, Evidence) {
    let dice = &mut Dice(seed);
    let access_dice = &mut Dice(seed + 1);
    let mut lake = Lake::starting_on("2026-03-28");
    lake.salt = [dice.pick(&[7, 8]); 16];
    let mut servers = [0, 1, 2].map(|number| Server {
        name: SERVERS[number],
        session_count: 100,
        counted_since: None,
        is_pooled: dice.one_in(4),
        edges: vec![(1, 0); dice.pick(&[1, 2, 3, 12])],
    });
    let start = hours_after("2026-04-01", dice.pick(&[0, 9]));
    let end = hours_after("2026-04-06", dice.pick(&[0, 5]));
    let mut now = hours_after("2026-03-29", 0);
    let mut first = None;
    while now < end.plus_micros(600 * MINUTE_US) {
        now = now.plus_micros(dice.pick(&[1, 2, 4, 30, 90]) * MINUTE_US);
        lake.advance_to(&now.to_string());
        if first.is_none() && now > hours_after("2026-03-31", 0) {
            first = Some(lake.sign_checkpoint());
        }
        let drawn =
            if dice.one_in(2) { random_approval_event(dice) } else { random_other_event(dice) };
        append_event(dice, &mut lake, drawn);
        if access_dice.one_in(10) {
            add_random_access_event(access_dice, &mut lake);
        }
        if access_dice.one_in(2) {
            add_random_oversight_event(access_dice, &mut lake);
        }
        add_random_traffic(dice, &mut lake);
        // The last server is read for a part of the period alone.
        let is_read = now > hours_after("2026-04-02", 7) && now < hours_after("2026-04-05", 3);
        for server in &mut servers[..if is_read { 3 } else { 2 }] {
            server.simulate_reading(dice, &mut lake, now);
        }
    }
    let first = first.expect("a checkpoint");
    let last = lake.sign_checkpoint();
    let mut setup = export_options(dice.one_in(2));
    let limits = Thresholds {
        dormant_days: 1,
        leaver_hours: 4,
        review_days: 1,
        alert_days: 1,
        failed_login_burst: 2,
        bulk_rows: 9,
    };
    setup.settings = limits.for_period(start, end);
    setup.framework =
        dice.pick(&[Framework::Soc2, Framework::Nist80053, Framework::Fedramp, Framework::Fedramp]);
    setup.leavers = (!dice.one_in(6)).then(|| random_leavers(dice));
    let items = [
        ("encrypted", "id-1"),
        ("encrypted", ""),
        ("nothing-lost", ""),
        ("bulk", ""),
        ("dormant", "nobody"),
    ];
    let text = "<b>\"Ä\" \\ 😀\u{7f}</b>";
    setup.responses = Vec::new();
    for (test, item) in items {
        if dice.one_in(2) {
            setup.responses.push(response(test, item, text));
        }
    }
    Pack::export(&lake, &first, &last, &setup, [].into())
}

/// Returns the cases of the script's SQL that `evidence` exercises.
fn covered_sql_cases(evidence: &Evidence) -> impl Iterator<Item = String> {
    let tables = &evidence.tables;
    let days = tables.server_sessions.iter().map(|day| {
        let order = day.counted_by_server.map(|counted| Some(counted).cmp(&day.opened_by_edges));
        format!("day {order:?} {:?} {}", day.counter_reset, day.uncertain > 0)
    });
    let approvals = tables.approvals.iter().map(|row| format!("approval {}", row.status));
    let accounts = tables.accounts.iter().map(|row| {
        let hours = row.hours_to_disable;
        let sessions = row.sessions_after_leaving;
        format!("account {} {:?} {}", row.state_at_end, hours.map(i64::signum), sessions > 0)
    });
    let streams = tables.streams.iter();
    let streams =
        streams.map(|row| format!("stream {} {:?}", row.records > 0, row.reaches_period_end));
    let items = tables
        .review_items
        .iter()
        .map(|row| format!("item {:?} {}", row.decision, row.closed_at.is_some()));
    let alerts = tables.alerts.iter().map(|row| format!("alert {}", row.closed_at.is_some()));
    let runs = tables
        .deployments
        .iter()
        .map(|row| format!("deployment {} {}", row.granted_at.is_some(), row.outcome.is_some()));
    days.chain(approvals).chain(accounts).chain(streams).chain(items).chain(alerts).chain(runs)
}

#[test]
fn slow_the_script_reproduces_the_exporters_output_for_random_lakes() {
    let lakes = std::env::var("WRIT_LAKES").map_or(LAKES, |count| count.parse().expect("a number"));
    let mut seen = BTreeSet::new();
    for seed in 0..lakes {
        let (pack, evidence) = random_pack(seed);
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "lake {seed}: {text}");
        for test in &evidence.results {
            assert_eq!(test.details.len(), test.findings.items.len(), "lake {seed}: {}", test.id);
        }
        seen.extend(covered_sql_cases(&evidence));
    }
    assert!(seen.len() >= 35, "the lakes have too few of the rare cases: {seen:#?}");
}
