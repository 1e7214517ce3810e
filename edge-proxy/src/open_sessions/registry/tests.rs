//! Tests of the session registry.

use tokio::sync::oneshot::error::TryRecvError;
use writ_model::Principal;

use super::testing::{config_with_principal, register_session, session_handle};
use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

fn key(bytes: &[u8]) -> Secret<Vec<u8>> {
    Secret::new(bytes.to_vec())
}

#[test]
fn cancel_requires_the_sessions_exact_key() {
    let sessions = Arc::new(SessionRegistry::default());
    let long: Vec<u8> = (0..32).collect();
    for own in [&long[..], &long[..4]] {
        let (reach, mut incoming) = session_handle("user:ada", "s", own);
        let place = sessions.insert_session(reach);
        let mut cancels = |process_id, given: &[u8]| {
            let request = CancelRequest { process_id, key: key(given) };
            let cancelled = sessions.cancel(&request, NOW);
            let asked = incoming.try_recv();
            match cancelled {
                // Who asked waits as long as the session deals with it.
                CancelDelivery::Told(mut over) => {
                    assert_eq!(over.try_recv(), Err(TryRecvError::Empty));
                    assert!(asked.is_some());
                    true
                }
                CancelDelivery::InVain | CancelDelivery::TooMany => {
                    assert!(asked.is_none());
                    false
                }
            }
        };
        let mut last_differs = own.to_vec();
        *last_differs.last_mut().expect("a byte") ^= 1;
        let too_long = [own, &[0]].concat();
        for wrong in [&own[..own.len() - 1], &own[..3], &last_differs, &too_long, &[]] {
            assert!(!cancels(place.process_id, wrong), "{wrong:?} of {own:?}");
        }
        assert_eq!(cancels(place.process_id, &long[..4]), own.len() == 4, "the beginning");
        assert!(!cancels(place.process_id + 1, own), "another session");
        assert!(cancels(place.process_id, own), "control");
    }
}

#[test]
fn a_flood_of_cancel_requests_reaches_the_database_at_a_bounded_rate() {
    let sessions = Arc::new(SessionRegistry::default());
    let flooding = |session| {
        let (reach, incoming) = session_handle("user:ada", session, &[7; 4]);
        (sessions.insert_session(reach), incoming)
    };
    let (flooded, mut incoming) = flooding("a");
    let (other, _incoming) = flooding("b");
    let cancel = |place: &SessionRegistration, now| {
        let request = CancelRequest { process_id: place.process_id, key: key(&[7; 4]) };
        sessions.cancel(&request, now)
    };
    let is_delivered = |place, now| matches!(cancel(place, now), CancelDelivery::Told(_));
    assert_eq!((0..1_000).filter(|_| is_delivered(&flooded, NOW)).count(), 10);
    assert_eq!(std::iter::from_fn(|| incoming.try_recv()).count(), 10);
    assert!(matches!(cancel(&flooded, NOW), CancelDelivery::TooMany));
    assert!(is_delivered(&other, NOW), "control: another session");
    assert!(is_delivered(&flooded, Timestamp(NOW.0 + 1_000_000)), "later");
}

#[test]
fn principal_can_cancel_or_terminate_only_its_own_sessions() {
    let sessions = Arc::new(SessionRegistry::default());
    let (place, mut incoming) = register_session(&sessions, "user:ada", "a");
    let mut stops = |who: &str, process_id, terminates| {
        let who: PrincipalId = who.parse().expect("an id");
        (
            sessions.stop_own_session(&who, StopRequest { process_id, terminates }, "KILL", NOW),
            incoming.try_recv(),
        )
    };
    assert!(matches!(stops("user:dana", place.process_id, true), (false, None)), "another's");
    assert!(matches!(stops("user:ada", place.process_id + 1, true), (false, None)));
    let (stopped, event) = stops("user:ada", place.process_id, false);
    assert!(stopped && matches!(event, Some(SessionEvent::Cancel(_))), "{event:?}");
    let (stopped, event) = stops("user:ada", place.process_id, true);
    assert!(stopped && matches!(event, Some(SessionEvent::Killed(_))), "{event:?}");
}

#[test]
fn principal_disabled_during_login_is_not_registered() {
    let sessions = Arc::new(SessionRegistry::default());
    let with = |token_generation| {
        let mut config = config_with_principal("user:dana", false);
        config.principals.values_mut().for_each(|dana| dana.token_generation = token_generation);
        Arc::new(config)
    };
    // Disabled and enabled again; the sweep was before the session came in.
    sessions.end_revoked_sessions(&with(1));
    let (late, _incoming) = session_handle("user:dana", "late", &[0; 4]);
    assert!(sessions.register(late, &|| Some(with(1))).is_none());
    let (none, _incoming) = session_handle("user:dana", "none", &[0; 4]);
    assert!(sessions.register(none, &|| None).is_none(), "nobody says that it may");
    assert_eq!(sessions.count(), 0);
    let (in_time, _incoming) = session_handle("user:dana", "early", &[0; 4]);
    assert!(sessions.register(in_time, &|| Some(with(0))).is_some(), "control");
}

#[test]
fn early_revocation_applies_until_its_configuration_arrives() {
    let sessions = Arc::new(SessionRegistry::default());
    let at = |epoch| {
        Some(Arc::new(EdgeConfig {
            epoch: writ_model::Epoch(epoch),
            ..config_with_principal("user:dana", false)
        }))
    };
    let enters = |epoch| {
        sessions.register(session_handle("user:dana", "new", &[0; 4]).0, &|| at(epoch)).is_some()
    };
    let (_ada, mut of_ada) = register_session(&sessions, "user:ada", "a");
    let (_dana, mut of_dana) = register_session(&sessions, "user:dana", "d");
    assert!(sessions.credential_digests().contains(&session_credentials::fnv1a_hash("user:dana")));
    let revocation = v1::Revocation { credential: "user:dana".to_owned(), epoch: 8 };
    sessions.apply_revocation_before_config(revocation.clone(), &|| at(8));
    assert!(enters(8) && of_dana.try_recv().is_none(), "control: it comes late, and is old news");
    sessions.apply_revocation_before_config(revocation, &|| at(6));
    assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)));
    assert!(of_ada.try_recv().is_none(), "nobody else");
    sessions.end_revoked_sessions(&at(7).expect("one"));
    assert!(!enters(7), "that one does not know of it");
    sessions.end_revoked_sessions(&at(8).expect("one"));
    assert!(enters(8), "from here on the configuration decides");
}

#[test]
fn new_configuration_ends_sessions_of_disabled_principals() {
    let sessions = Arc::new(SessionRegistry::default());
    let (_ada, mut of_ada) = register_session(&sessions, "user:ada", "a");
    let (_dana, mut of_dana) = register_session(&sessions, "user:dana", "d");
    let config = |disabled, token_generation| {
        let mut both = config_with_principal("user:ada", false);
        let dana = config_with_principal("user:dana", disabled).principals.into_values();
        let dana = dana.map(|dana| (dana.id.clone(), Principal { token_generation, ..dana }));
        both.principals.extend(dana);
        both
    };
    sessions.end_revoked_sessions(&config(false, 0));
    assert!(of_dana.try_recv().is_none(), "control: enabled");
    sessions.end_revoked_sessions(&config(true, 1));
    assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)));
    sessions.end_revoked_sessions(&config(false, 1));
    assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)), "enabled again");
    assert!(of_ada.try_recv().is_none(), "nobody else");
}
