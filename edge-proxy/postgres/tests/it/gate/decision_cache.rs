//! Tests that a cached decision is reused until something that it depends on changes (E5).

use std::sync::Mutex;

use writ_edge_postgres::PostgresDecision;
use writ_edge_testkit::gates::*;

const TEXT: &[u8] = b"SELECT id, status FROM orders";

/// A state source whose state can be replaced.
struct Switched(Mutex<Arc<DatabaseState>>);

impl DatabaseStateSource for Switched {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        Some(Arc::clone(&self.0.lock().expect("no panic")))
    }

    writ_edge_testkit::source_stubs!(is_newest);
}

impl writ_enforcement::InputSource for Switched {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        NOW
    }
    writ_edge_testkit::input_stubs!(ledger);
}

/// The inputs of the next `DatabaseState`.
struct Next {
    config: EdgeConfig,
    policies: Arc<Policies>,
    database: Database,
    catalog: Arc<Catalog>,
    known: KnownColumns,
}

/// The `shop` database, whose configuration can change while sessions are open.
struct Shop(Arc<Switched>);

impl Shop {
    fn new() -> Self {
        Self(Arc::new(Switched(Mutex::new(state()))))
    }

    fn connect(&self, who: &str) -> PolicyGate {
        let client = ConnectingClient {
            principal: who.parse().expect("id"),
            address: None,
            application_name: "".into(),
            authentication: None,
            channel: Default::default(),
            delegated: None,
        };
        let names = SessionNames {
            role: "app".into(),
            search_path: vec!["pg_catalog".into(), "public".into()],
            standard_conforming_strings: true,
            ..SessionNames::default()
        };
        PolicyGate::connect(Arc::clone(&self.0) as _, client, names, NOW).expect("may connect")
    }

    /// Applies `change` and starts a new epoch.
    fn change(&self, change: impl FnOnce(&mut Next)) {
        let mut current = self.0.0.lock().expect("no panic");
        let mut next = Next {
            config: EdgeConfig::clone(&current.config),
            policies: Arc::clone(&current.policies),
            database: current.database.clone(),
            catalog: Arc::clone(&current.catalog),
            known: KnownColumns::clone(&current.known_columns),
        };
        next.config.epoch = Epoch(next.config.epoch.0 + 1);
        change(&mut next);
        let Next { config, policies, database, catalog, known } = next;
        let state = DatabaseState::new(Arc::new(config), policies, database, catalog, known);
        *current = Arc::new(state.with_cache_from_predecessor(&current, NOW));
    }
}

fn cached_decision(gate: &mut PolicyGate) -> Arc<PostgresDecision> {
    gate.refresh(NOW).expect("still there");
    // A text is remembered when it comes again.
    let _seen = gate.decide(TEXT, NOW);
    gate.decide(TEXT, NOW)
}

/// Returns true if the cached decision for `who` survives `change`. Asserts that an open session
/// and a new one agree.
fn stays_cached(who: &str, change: impl FnOnce(&mut Next)) -> bool {
    let shop = Shop::new();
    let mut open = shop.connect(who);
    let before = cached_decision(&mut open);
    let stamp = open.version();
    shop.change(change);
    let after = cached_decision(&mut open);
    let lasts = Arc::ptr_eq(&before, &after);
    assert_eq!(
        open.version() == stamp,
        lasts,
        "the stamp changes only if the cached decision does"
    );
    assert_eq!(
        Arc::ptr_eq(&before, &cached_decision(&mut shop.connect(who))),
        lasts,
        "a new session"
    );
    let epoch = if lasts { 7 } else { 8 };
    assert_eq!(after.policy.epoch, Epoch(epoch), "it says what it was decided under");
    lasts
}

fn set_groups(next: &mut Next, who: &str, groups: &[&str]) {
    let behind = next.config.principals[&who.parse().expect("id")].on_behalf_of.clone();
    let who = principal(who, groups, behind.as_ref().map(ToString::to_string).as_deref());
    next.config.principals.insert(who.id.clone(), who);
}

#[test]
fn unrelated_config_changes_keep_cached_decisions() {
    let dana = "user:dana";
    assert!(stays_cached(dana, |_| {}), "nothing");
    assert!(stays_cached(dana, |next| {
        let new = principal("user:new", &["developers"], None);
        next.config.principals.insert(new.id.clone(), new);
    }));
    assert!(
        stays_cached(dana, |next| set_groups(next, "user:ada", &["developers"])),
        "a colleague's groups"
    );
    assert!(
        stays_cached(dana, |next| {
            let column = classified("invoices", "iban", Some("pii.iban"));
            next.config.classifications.insert("books".parse().expect("name"), vec![column]);
        }),
        "another database's columns"
    );
    assert!(stays_cached(dana, |next| next.config.revoked_tokens.extend(["t".into()])));
}

#[test]
fn changing_a_dependency_invalidates_cached_decisions() {
    let dana = "user:dana";
    let agent = "agent:copilot";
    let both = &["developers", "leads"];
    assert!(!stays_cached(dana, |next| set_groups(next, dana, both)), "its own groups");
    assert!(!stays_cached(agent, |next| set_groups(next, dana, both)), "those of whom it acts for");
    assert!(!stays_cached(agent, |next| set_groups(next, agent, &["bots"])));
    assert!(!stays_cached(dana, |next| {
        let file = PolicyFile { name: "site.cedar".into(), text: "// none".into() };
        next.policies = Arc::clone(&state_with(&[file]).policies);
    }));
    assert!(
        !stays_cached(dana, |next| {
            next.known =
                KnownColumns::new(&[], &[classified("orders", "status", Some("pii.name"))]);
        }),
        "what its columns hold"
    );
    assert!(!stays_cached(dana, |next| {
        let environment = next.config.environment.as_mut().expect("there");
        environment.staleness_max = DurationMs(1_000);
    }));
    assert!(!stays_cached(dana, |next| next.database.owner = "others".into()));
    assert!(!stays_cached(dana, |next| next.catalog = Arc::new(Catalog::clone(&next.catalog))));
}

#[test]
fn decisions_follow_group_changes_back_and_forth() {
    let shop = Shop::new();
    let mut dana = shop.connect("user:dana");
    let masked = |gate: &mut PolicyGate| {
        gate.refresh(NOW).expect("still there");
        gate.decide(b"SELECT ssn FROM customers", NOW).rewritten.is_some()
    };
    for _ in 0..3 {
        assert!(masked(&mut dana));
    }
    for (groups, sees) in [("admins", true), ("developers", false), ("admins", true)] {
        shop.change(|next| set_groups(next, "user:dana", &[groups]));
        for _ in 0..3 {
            assert_eq!(masked(&mut dana), !sees, "{groups}");
        }
    }
}

#[test]
fn disabled_user_and_its_agent_are_refused_despite_cached_decisions() {
    let shop = Shop::new();
    let mut dana = shop.connect("user:dana");
    let mut agent = shop.connect("agent:copilot");
    cached_decision(&mut dana);
    cached_decision(&mut agent);
    shop.change(|next| {
        let dana = next.config.principals.get_mut(&"user:dana".parse().expect("id"));
        dana.expect("there").disabled = true;
    });
    assert!(dana.refresh(NOW).is_err() && agent.refresh(NOW).is_err());
}

#[test]
fn allowed_connection_is_decided_again_for_another_client_or_second() {
    let rule = r#"@id("site.closed") forbid (principal, action == Action::"Connect", resource)
        when { context.now > 1800000000 || context.application == "other" };"#;
    let state = state_with(&[PolicyFile { name: "site.cedar".into(), text: rule.into() }]);
    let may_connect = |application: &str, now| {
        let client = ConnectingClient {
            principal: "user:dana".parse().expect("id"),
            address: None,
            application_name: application.into(),
            authentication: None,
            channel: Default::default(),
            delegated: None,
        };
        let source = Arc::new(Fixed(Arc::clone(&state), now));
        PolicyGate::connect(source, client, SessionNames::default(), now).is_ok()
    };
    assert!(may_connect("psql", NOW) && may_connect("psql", NOW));
    assert!(!may_connect("other", NOW));
    assert!(!may_connect("psql", NOW.plus(DurationMs(1_000))));
}
