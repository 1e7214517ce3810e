//! Tests of the pool against a real PostgreSQL server.

use std::convert::Infallible;

use super::*;
use crate::engines::postgres::upstream::testing::{Postgres, query_one};

fn pool(max: usize) -> Arc<ConnectionPool> {
    pool_with_timeout(max, QUEUE_WAIT_MAX)
}

fn pool_with_timeout(max: usize, wait_max: Duration) -> Arc<ConnectionPool> {
    Arc::new(ConnectionPool::new(max, wait_max, Arc::default(), Handle::current()))
}

fn key(pool: &ConnectionPool, principal: &str) -> PoolKey {
    pool.intern_key(
        &principal.parse().expect("an id"),
        vec![("writ.principal".to_owned(), principal.to_owned())],
    )
}

async fn acquire(
    pool: &Arc<ConnectionPool>,
    server: &Postgres,
    key: &PoolKey,
) -> Result<LeasedConnection, AcquireError<Infallible>> {
    let connect = || async { Ok((server.connect().await, SessionNames::default())) };
    pool.acquire(key, connect).await
}

async fn leased(pool: &Arc<ConnectionPool>, server: &Postgres, key: &PoolKey) -> LeasedConnection {
    acquire(pool, server, key).await.expect("a connection")
}

fn process_id(leased: &LeasedConnection) -> i32 {
    leased.pooled.cancel_key.process_id
}

#[tokio::test]
async fn connection_is_reused_only_for_the_same_pool_key() {
    let server = Postgres::start();
    let pool = pool(2);
    let dana = key(&pool, "user:dana");
    let ada = key(&pool, "user:ada");
    let first = leased(&pool, &server, &dana).await;
    let id = process_id(&first);
    pool.release(&dana, first);
    assert_eq!(process_id(&pool.try_acquire(&dana).expect("the same")), id);
    // That one was dropped, not put back.
    assert!(pool.try_acquire(&dana).is_none());
    let one = leased(&pool, &server, &dana).await;
    let two = leased(&pool, &server, &dana).await;
    let ids = [process_id(&one), process_id(&two)];
    assert!(!ids.contains(&id));
    pool.release(&dana, one);
    pool.release(&dana, two);
    assert!(pool.try_acquire(&ada).is_none(), "nobody else's");
    let other = leased(&pool, &server, &ada).await;
    assert!(!ids.contains(&process_id(&other)), "one of dana's went, and this one is new");
    assert!(pool.try_acquire(&dana).is_some());
    assert!(format!("{dana:?}").contains("writ.principal"));
    assert!(!format!("{dana:?}").contains("user:dana"), "values may be secrets");
}

#[tokio::test]
async fn waiter_gets_a_released_connection_or_times_out() {
    let server = Postgres::start();
    let pool = pool(1);
    let key = key(&pool, "user:dana");
    let only = leased(&pool, &server, &key).await;
    assert!(!pool.is_contended() && pool.try_acquire(&key).is_none());
    let waiting = tokio::spawn({
        let pool = Arc::clone(&pool);
        let key = key.clone();
        async move { pool.acquire(&key, || async { Err("no other may be made") }).await.is_ok() }
    });
    while pool.metrics.pool_waiting.get() == 0 {
        tokio::task::yield_now().await;
    }
    assert!(pool.is_contended());
    pool.release(&key, only);
    assert!(waiting.await.expect("no panic"), "the connection that was given back");
    let pool = pool_with_timeout(1, Duration::from_millis(1));
    let _held = leased(&pool, &server, &key).await;
    let refused = acquire(&pool, &server, &key).await;
    assert!(matches!(refused, Err(AcquireError::Busy)));
    assert_eq!((pool.metrics.pool_timeouts.get(), pool.metrics.pool_waiting.get()), (1, 0));
}

/// Waits until `count` sessions are queued.
async fn wait_for_waiters(pool: &ConnectionPool, count: usize) {
    while pool.waiter_count.load(Ordering::Relaxed) != count {
        tokio::task::yield_now().await;
    }
    assert_eq!(pool.metrics.pool_waiting.get(), count as u64);
}

#[tokio::test]
async fn waiters_are_served_in_order_and_aborted_ones_leak_no_permit() {
    let server = Postgres::start();
    let pool = pool(1);
    let key = key(&pool, "user:dana");
    let only = leased(&pool, &server, &key).await;
    let (sender, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut sessions = Vec::new();
    for number in 0..4 {
        let pool_here = Arc::clone(&pool);
        let key = key.clone();
        let sender = sender.clone();
        sessions.push(tokio::spawn(async move {
            let connect = || async { Err(()) };
            let leased = pool_here.acquire(&key, connect).await.expect("the one there is");
            let _ = sender.send(number);
            pool_here.release(&key, leased);
        }));
        wait_for_waiters(&pool, number + 1).await;
    }
    sessions.remove(1).abort();
    wait_for_waiters(&pool, 3).await;
    // The first waiter gets the connection but is aborted before it runs, so the next one gets it.
    pool.release(&key, only);
    sessions.remove(0).abort();
    for session in sessions {
        session.await.expect("no panic");
    }
    wait_for_waiters(&pool, 0).await;
    assert_eq!((order.recv().await, order.recv().await), (Some(2), Some(3)));
    assert!(order.is_empty(), "those who left were not served");
    assert!(pool.try_acquire(&key).is_some(), "the right to it is free again");
}

#[tokio::test]
async fn dropped_or_failed_connection_frees_its_slot() {
    let server = Postgres::start();
    let pool = pool(1);
    let key = key(&pool, "user:dana");
    for _ in 0..3 {
        drop(leased(&pool, &server, &key).await);
        assert_eq!(pool.open_count.load(Ordering::Relaxed), 0);
    }
    let refused = pool.acquire(&key, || async { Err("it is down") }).await;
    assert!(matches!(refused, Err(AcquireError::Connect("it is down"))));
    assert!(leased(&pool, &server, &key).await.pooled.slot.is_leased, "control: there is room");
}

#[tokio::test]
async fn connection_terminated_by_the_server_is_not_reused() {
    let server = Postgres::start();
    let pool = pool(2);
    let key = key(&pool, "user:dana");
    let leased = leased(&pool, &server, &key).await;
    let ended = process_id(&leased);
    pool.release(&key, leased);
    let mut admin = server.connect().await;
    assert_eq!(
        query_one(&mut admin, &format!("SELECT pg_terminate_backend({ended}, 5000)")).await,
        "t"
    );
    // The socket becomes readable only after the runtime next polls for I/O.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(pool.try_acquire(&key).is_none());
}

#[tokio::test]
async fn connection_is_not_reused_while_a_cancel_is_in_flight() {
    let server = Postgres::start();
    let pool = pool(1);
    let key = key(&pool, "user:dana");
    let leased = leased(&pool, &server, &key).await;
    let hold = leased.pooled.reserve_for_cancel().expect("not on its way");
    pool.release(&key, leased);
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(pool.try_acquire(&key).is_none(), "a cancel request is on its way to it");
    }
    drop(hold);
    while pool.try_acquire(&key).is_none() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn connection_is_discarded_if_a_cancels_outcome_is_unknown() {
    let server = Postgres::start();
    let pool = pool(1);
    let key = key(&pool, "user:dana");
    for lost in [false, true] {
        let leased = leased(&pool, &server, &key).await;
        let id = process_id(&leased);
        let hold = leased.pooled.reserve_for_cancel().expect("not on its way");
        pool.release(&key, leased);
        if lost {
            hold.mark_outcome_unknown();
        }
        drop(hold);
        // There is one place: it is free when the one or the other is done with the connection.
        let next = super::tests::leased(&pool, &server, &key).await;
        assert_eq!(process_id(&next) == id, !lost, "lost: {lost}");
        pool.release(&key, next);
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_although_its_key_is_never_used_again() {
    let server = Postgres::start();
    let pool = pool(2);
    let dana = key(&pool, "user:dana");
    let ada = key(&pool, "user:ada");
    let idle = leased(&pool, &server, &dana).await;
    let in_use = leased(&pool, &server, &ada).await;
    pool.release(&dana, idle);
    assert!(pool.state.lock().take_expired_idle(IDLE_TIME_MAX).is_empty(), "control: it is recent");
    pool.spawn_idle_reaper(Duration::from_millis(50));
    let closed = async {
        while pool.metrics.pool_connections.get() > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), closed).await.expect("closed");
    assert!(pool.try_acquire(&dana).is_none());
    drop(in_use);
}
